// A closed-loop load generator for kvorum's native client frames: one thread with epoll.
//
//   loadgen -p PORT,PORT,... -c OFFSETS -H HELLO -S FIELDS [options] STEP ... | -
//
//   -p  ports on 127.0.0.1; connections are assigned to them round-robin
//   -H  the handshake frame of every connection, in hexadecimal; its response is ignored
//   -c  for each port, the microseconds by which its node's clock is ahead of CLOCK_MONOTONIC
//   -S  the flags, retry flags and lifetime of a set, 3 bytes in hexadecimal
//   -s  sleep between scheduled requests, which frees the core but adds to their latency
//   -P  process ids whose CPU time is charged to the operations
//   -t  table id, 8 bytes in hexadecimal (default: the table "default")
//   -k  number of keys (100000)        -v  bytes of a value (100; at least 32)
//   -n  for each key, the index of its port in the -p list, in hexadecimal (default: any port)
//   -r  -w  -D  r, w and durability of every request (0, 0 and 255 mean the table's settings)
//
// Each STEP prints one line of JSON. With "-", steps are read from standard input, one per line,
// until a line contains no step. A step is one of:
//
//   CxD PUT WARM SECONDS [RATE [SET]]
//                           C connections with D requests in flight on each, of which PUT percent
//                           are puts. The first WARM seconds are not counted. RATE schedules that
//                           many requests per second in total, one at a time on each connection,
//                           and latency is then measured from the scheduled time. If SET is 1,
//                           puts have no context, and replace the values that the node reads.
//   fill                    put every key once through each node (16x16)
//   learn                   get every key once (16x16)
//
// Each connection has its own slice of the keys (key number modulo C), and a key has at most one
// request in flight. The latest context of every key is kept across steps and sent with the next
// put, so puts create no siblings. Every value begins with its key and the sequence number of its
// put. A get that does not return the last acknowledged value counts as an error.
#define _GNU_SOURCE
#include "clocks.h"
#include "frames.h"
#include "latencies.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdbool.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

enum {
    CONNECTIONS_MAX = 4096,
    DEPTH_MAX = 256,
    PORTS_MAX = 64,
    PIDS_MAX = 64,
    KEY_BYTES = 16,              // "k" followed by fifteen digits
    TRIES_MAX = 1 << 20,         // attempts to find a key without a request in flight
    MARK_BYTES = 28,             // value prefix: key, dash, ten-digit put number, dash
};

typedef struct {
    uint8_t *context;
    uint32_t context_bytes, context_capacity;
    uint32_t written;            // number of the last acknowledged put, or 0 if there is none
    bool busy;                   // a request is in flight
    bool uncertain;              // a put's outcome is unknown
} key_state;

typedef struct {
    uint32_t key;
    bool in_flight, is_put;
    uint64_t sent;               // nanoseconds
    uint64_t counter;            // the counter in the put id
} call;

typedef struct {
    int fd;
    uint8_t client[8];
    uint64_t next_counter;
    int64_t clock_offset_us;
    uint8_t *in, *out;
    size_t in_bytes, in_capacity, out_bytes, out_sent, out_capacity;
    bool blocked;
    call *calls;                 // one per request in flight; its index is the request's number
} connection;

typedef struct {
    unsigned connections, depth;
    int put_percent, is_set;
    double warm, seconds, rate;
    bool sequential;             // visit every key once, in order
} step;

typedef struct {
    uint64_t operations, puts, siblings, errors, refused, unknown, latencies[BUCKETS];
} tally;

static unsigned key_count = 100000, value_bytes = 100;
static uint8_t *hello, *table, *set_fields;
static size_t hello_bytes, table_bytes, set_bytes;
static bool sleeps;
static int64_t clock_offsets_us[PORTS_MAX];
static uint8_t r, w, durability = 255;
static uint16_t ports[PORTS_MAX];
static pid_t pids[PIDS_MAX];
static unsigned port_count, offset_count, pid_count;
static key_state *keys;
static uint8_t *nodes;           // port index for each key, or NULL if any port will do
static size_t node_bytes;
static connection *connections;
static tally counts;
static uint8_t *value;
static uint64_t random_state = 88172645463325252ull;
static unsigned complaints;
static int poller;

static uint64_t next_random(void) {
    random_state ^= random_state << 13;
    random_state ^= random_state >> 7;
    return random_state ^= random_state << 17;
}

static void complain(const char *what, const char *detail, size_t bytes) {
    counts.errors++;
    if (complaints++ < 5) fprintf(stderr, "loadgen: %s %.*s\n", what, (int)bytes, detail);
}

// --- Requests --------------------------------------------------------------------------------

static void write_key(uint8_t *to, uint32_t number) {
    to[0] = 'k';
    for (int i = KEY_BYTES - 1; i > 0; i--, number /= 10) to[i] = (uint8_t)('0' + number % 10);
}

static void write_mark(uint8_t *to, uint32_t key, uint32_t put) {
    write_key(to, key);
    to[KEY_BYTES] = '-';
    for (int i = MARK_BYTES - 2; i > KEY_BYTES; i--, put /= 10) to[i] = (uint8_t)('0' + put % 10);
    to[MARK_BYTES - 1] = '-';
}

static uint8_t *room(connection *c, size_t bytes) {
    if (c->out_bytes + bytes > c->out_capacity) {
        c->out_capacity = 2 * (c->out_bytes + bytes);
        c->out = realloc(c->out, c->out_capacity);
        if (!c->out) die("realloc");
    }
    c->out_bytes += bytes;
    return c->out + c->out_bytes - bytes;
}

static uint64_t lowest_open(const connection *c, unsigned depth) {
    uint64_t lowest = c->next_counter;
    for (unsigned i = 0; i < depth; i++)
        if (c->calls[i].in_flight && c->calls[i].is_put && c->calls[i].counter < lowest)
            lowest = c->calls[i].counter;
    return lowest;
}

static void send_put(connection *c, unsigned number, const step *s) {
    call *made = &c->calls[number];
    key_state *key = &keys[made->key];
    uint32_t context_bytes = s->is_set ? 0 : key->context_bytes;
    size_t bytes = sizeof(put_head) + KEY_BYTES + context_bytes + value_bytes;
    uint8_t *at = room(c, LENGTH_BYTES + bytes);
    made->counter = c->next_counter++;
    store32(at, (uint32_t)bytes);
    at += LENGTH_BYTES;
    put_head *head = (put_head *)at;
    *head = (put_head){.kind = PUT, .partition_key_bytes = KEY_BYTES, .request = number, .w = w,
                       .durability = durability, .sloppy = 255,
                       .context_bytes = context_bytes, .counter = made->counter,
                       .first_sent = made->sent / 1000 + (uint64_t)c->clock_offset_us,
                       .lowest_open = lowest_open(c, s->depth)};
    if (s->is_set) {
        head->flags = set_fields[0];
        head->retry_flags = set_fields[1];
        head->lifetime = set_fields[2];
    }
    memcpy(head->table, table, TABLE_ID_BYTES);
    memcpy(head->client, c->client, sizeof head->client);
    at += sizeof *head;
    write_key(at, made->key);
    at += KEY_BYTES;
    if (context_bytes) memcpy(at, key->context, context_bytes);
    at += context_bytes;
    write_mark(value, made->key, key->written + 1);
    memcpy(at, value, value_bytes);
}

static void send_get(connection *c, unsigned number) {
    size_t bytes = sizeof(get_head) + KEY_BYTES;
    uint8_t *at = room(c, LENGTH_BYTES + bytes);
    store32(at, (uint32_t)bytes);
    at += LENGTH_BYTES;
    get_head *head = (get_head *)at;
    *head = (get_head){.kind = GET, .partition_key_bytes = KEY_BYTES, .request = number, .r = r,
                       .sloppy = 255};
    memcpy(head->table, table, TABLE_ID_BYTES);
    write_key(at + sizeof *head, c->calls[number].key);
}

// Choose a key of this connection's slice that has no request in flight. Return false if there is
// none.
static bool choose_key(const step *s, unsigned index, uint32_t *next, uint32_t *key) {
    uint32_t slice = (key_count - index + s->connections - 1) / s->connections;
    if (s->sequential) {
        *key = index + (*next)++ * s->connections;
        return *key < key_count;
    }
    unsigned tries = 0;
    do {
        *key = index + (uint32_t)(next_random() % slice) * s->connections;
        if (++tries > TRIES_MAX) die("too few keys for so many connections");
    } while (keys[*key].busy || (nodes && nodes[*key] != index % port_count));
    return true;
}

static bool issue(const step *s, unsigned index, unsigned number, uint32_t *next) {
    connection *c = &connections[index];
    uint32_t key;
    if (!choose_key(s, index, next, &key)) return false;
    bool is_put = s->put_percent == 100 || (int)(next_random() % 100) < s->put_percent;
    keys[key].busy = true;
    c->calls[number] = (call){.key = key, .in_flight = true, .is_put = is_put,
                              .sent = clock_ns(CLOCK_MONOTONIC)};
    if (is_put) send_put(c, number, s);
    else send_get(c, number);
    return true;
}

// --- Responses -------------------------------------------------------------------------------

static void keep_context(key_state *key, const uint8_t *context, uint32_t bytes) {
    if (bytes > key->context_capacity) {
        key->context_capacity = bytes + 32;
        key->context = realloc(key->context, key->context_capacity);
        if (!key->context) die("realloc");
    }
    memcpy(key->context, context, bytes);
    key->context_bytes = bytes;
}

static void on_put_ok(call *answered, const uint8_t *payload, size_t bytes) {
    const put_ok_head *head = (const put_ok_head *)payload;
    size_t offset = sizeof *head + head->ack_count * sizeof(put_ack);
    key_state *key = &keys[answered->key];
    if (!answered->is_put || offset + head->context_bytes != bytes)
        return complain("a put's answer is malformed", "", 0);
    keep_context(key, payload + offset, head->context_bytes);
    key->written++;
    key->uncertain = false;
}

static void on_get_ok(call *answered, const uint8_t *payload, size_t bytes) {
    const get_ok_head *head = (const get_ok_head *)payload;
    size_t offset = sizeof *head + head->replica_count * sizeof(uint16_t);
    key_state *key = &keys[answered->key];
    if (answered->is_put || offset + head->context_bytes > bytes)
        return complain("a get's answer is malformed", "", 0);
    keep_context(key, payload + offset, head->context_bytes);
    if (!head->value_count) {
        if (key->written && !key->uncertain) complain("a key is missing", "", 0);
        return;
    }
    counts.siblings += head->value_count - 1u;
    const uint8_t *at = payload + offset + head->context_bytes;
    const value_head *found = (const value_head *)at;
    uint8_t mark[MARK_BYTES];
    at += sizeof *found + found->content_type_bytes;
    if (at + found->bytes > payload + bytes || found->bytes != value_bytes)
        return complain("a value has the wrong length", "", 0);
    if (!key->written) key->written = (uint32_t)strtoul((const char *)at + KEY_BYTES + 1, NULL, 10);
    write_mark(mark, answered->key, key->written);
    if (memcmp(at, mark, key->uncertain ? KEY_BYTES : MARK_BYTES))
        complain("not the value that was last acknowledged:", (const char *)at, MARK_BYTES);
}

// Handle one response, and return the number of the request that it belongs to.
static unsigned on_payload(connection *c, unsigned depth, const uint8_t *payload, size_t bytes,
                           uint64_t now) {
    uint32_t number = bytes >= 8 ? load32(payload + 4) : depth;
    if (number >= depth || !c->calls[number].in_flight) {
        fprintf(stderr, "loadgen: an answer of kind %u has an unknown number\n", payload[0]);
        exit(1);
    }
    call *answered = &c->calls[number];
    answered->in_flight = false;
    keys[answered->key].busy = false;
    counts.operations++;
    counts.puts += answered->is_put;
    counts.latencies[bucket_of(now - answered->sent)]++;
    if (payload[0] == PUT_OK && bytes >= sizeof(put_ok_head)) {
        on_put_ok(answered, payload, bytes);
    } else if (payload[0] == GET_OK && bytes >= sizeof(get_ok_head)) {
        on_get_ok(answered, payload, bytes);
    } else if (payload[0] == REFUSED) {
        counts.refused++;
        complain("refused:", (const char *)payload + 8, bytes - 8);
    } else if (payload[0] == UNKNOWN) {
        counts.unknown++;
        keys[answered->key].uncertain = true;
        complain("outcome unknown:", (const char *)payload + 8, bytes - 8);
    } else {
        complain("an answer is of an unknown kind", "", 0);
    }
    return number;
}

// --- Connections -----------------------------------------------------------------------------

static void receive_all(int fd, uint8_t *to, size_t bytes) {
    while (bytes) {
        ssize_t count = recv(fd, to, bytes, 0);
        if (count <= 0) die("no Welcome came");
        to += count;
        bytes -= (size_t)count;
    }
}

static void shake_hands(int fd) {
    uint8_t head[LENGTH_BYTES], *payload;
    if (send(fd, hello, hello_bytes, MSG_NOSIGNAL) != (ssize_t)hello_bytes) die("send");
    receive_all(fd, head, sizeof head);
    uint32_t bytes = load32(head);
    if (bytes > 1 << 20) die("no Welcome came");
    payload = allocate(bytes);
    receive_all(fd, payload, bytes);
    if (payload[0] != WELCOME) {
        fprintf(stderr, "loadgen: the connection was refused: %.*s\n", (int)bytes, payload);
        exit(1);
    }
    free(payload);
}

static void open_connection(connection *c, unsigned index, unsigned depth, unsigned first_port) {
    unsigned node = (index + first_port) % port_count;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(ports[node]),
                                  .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct timeval patience = {.tv_sec = 10};
    int one = 1;
    *c = (connection){.fd = socket(AF_INET, SOCK_STREAM, 0), .next_counter = 1,
                      .clock_offset_us = clock_offsets_us[node]};
    if (c->fd < 0 || connect(c->fd, (struct sockaddr *)&address, sizeof address)) die("connect");
    setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    setsockopt(c->fd, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience);
    shake_hands(c->fd);
    fcntl(c->fd, F_SETFL, O_NONBLOCK);
    uint64_t client = clock_ns(CLOCK_REALTIME) * 4096 + index;
    memcpy(c->client, &client, sizeof c->client);
    c->in_capacity = 65536;
    c->in = allocate(c->in_capacity);
    c->calls = calloc(depth, sizeof *c->calls);
    struct epoll_event event = {.events = EPOLLIN, .data.u32 = index};
    if (!c->calls || epoll_ctl(poller, EPOLL_CTL_ADD, c->fd, &event)) die("epoll_ctl");
}

static void close_connection(connection *c) {
    close(c->fd);
    free(c->in);
    free(c->out);
    free(c->calls);
}

static void flush_output(connection *c, unsigned index) {
    while (c->out_sent < c->out_bytes) {
        ssize_t count = send(c->fd, c->out + c->out_sent, c->out_bytes - c->out_sent, MSG_NOSIGNAL);
        if (count < 0 && errno != EAGAIN) die("send");
        if (count < 0) break;
        c->out_sent += (size_t)count;
    }
    bool blocked = c->out_sent < c->out_bytes;
    if (!blocked) c->out_sent = c->out_bytes = 0;
    if (blocked == c->blocked) return;
    c->blocked = blocked;
    struct epoll_event event = {.events = EPOLLIN | (blocked ? EPOLLOUT : 0), .data.u32 = index};
    if (epoll_ctl(poller, EPOLL_CTL_MOD, c->fd, &event)) die("epoll_ctl");
}

// Read the available responses and, unless `stopping`, send a new request for each of them. Return
// the amount by which the number of requests in flight has decreased.
static unsigned receive(const step *s, unsigned index, uint32_t *next, bool stopping) {
    connection *c = &connections[index];
    if (c->in_bytes == c->in_capacity) {
        c->in_capacity *= 2;
        c->in = realloc(c->in, c->in_capacity);
        if (!c->in) die("realloc");
    }
    ssize_t count = recv(c->fd, c->in + c->in_bytes, c->in_capacity - c->in_bytes, 0);
    if (count < 0 && (errno == EAGAIN || errno == EINTR)) return 0;
    if (count < 0) die("loadgen: a connection broke");
    if (count == 0) {
        fprintf(stderr, "loadgen: a node closed the connection\n");
        exit(1);
    }
    c->in_bytes += (size_t)count;
    uint64_t now = clock_ns(CLOCK_MONOTONIC);
    size_t position = 0;
    unsigned fewer = 0;
    while (c->in_bytes - position > LENGTH_BYTES) {
        uint32_t bytes = load32(c->in + position);
        if (c->in_bytes - position - LENGTH_BYTES < bytes) break;
        unsigned number = on_payload(c, s->depth, c->in + position + LENGTH_BYTES, bytes, now);
        position += LENGTH_BYTES + bytes;
        if (stopping || s->rate > 0 || !issue(s, index, number, next)) fewer++;
    }
    memmove(c->in, c->in + position, c->in_bytes - position);
    c->in_bytes -= position;
    return fewer;
}

// --- Steps -----------------------------------------------------------------------------------

// The clock readings at the start of a measurement, and the time that elapsed until its end.
typedef struct {
    uint64_t start, servers, own;
    double seconds, servers_us, own_us;
    tally counts;
} measurement;

static measurement measured;  // for the current or most recent step

static void begin_measurement(measurement *m, uint64_t now) {
    // Errors during the warm-up still count, so they survive this reset.
    counts = (tally){.errors = counts.errors, .refused = counts.refused,
                     .unknown = counts.unknown};
    m->start = now;
    m->servers = cpu_ns(pids, pid_count);
    m->own = clock_ns(CLOCK_PROCESS_CPUTIME_ID);
}

static void end_measurement(measurement *m) {
    m->seconds = (double)(clock_ns(CLOCK_MONOTONIC) - m->start) / 1e9;
    m->servers_us = (double)(cpu_ns(pids, pid_count) - m->servers) / 1e3;
    m->own_us = (double)(clock_ns(CLOCK_PROCESS_CPUTIME_ID) - m->own) / 1e3;
    m->counts = counts;
}

static void print_measurement(const step *s, const measurement *m) {
    const tally *t = &m->counts;
    double operations = t->operations ? (double)t->operations : 1;
    printf("{\"connections\": %u, \"depth\": %u, \"put_percent\": %d, \"seconds\": %.3f, "
           "\"operations\": %lu, \"puts\": %lu, \"ops_per_second\": %.0f, "
           "\"server_cpu_us_per_op\": %.3f, \"server_utilisation\": %.3f, "
           "\"load_utilisation\": %.3f, \"p50_us\": %.1f, \"p99_us\": %.1f, \"p999_us\": %.1f, "
           "\"max_us\": %.1f, \"siblings\": %lu, \"refused\": %lu, \"unknown\": %lu, "
           "\"errors\": %lu}\n",
           s->connections, s->depth, s->put_percent, m->seconds, t->operations, t->puts,
           (double)t->operations / m->seconds, m->servers_us / operations,
           m->servers_us / 1e6 / m->seconds, m->own_us / 1e6 / m->seconds,
           percentile_us(t->latencies, 0.5), percentile_us(t->latencies, 0.99), percentile_us(t->latencies, 0.999),
           percentile_us(t->latencies, 1), t->siblings, counts.refused, counts.unknown, counts.errors);
    fflush(stdout);
}

// Send the requests that are due at the step's rate, and return their number.
static unsigned issue_due(const step *s, uint32_t *next, uint64_t start, uint64_t *due) {
    unsigned issued = 0;
    for (uint64_t now = clock_ns(CLOCK_MONOTONIC);; ++*due) {
        uint64_t at = start + (uint64_t)((double)*due * 1e9 / s->rate);
        unsigned index = *due % s->connections;
        if (at > now || connections[index].calls[0].in_flight) return issued;
        issued += issue(s, index, 0, &next[index]);
        connections[index].calls[0].sent = at;
        flush_output(&connections[index], index);
    }
}

// Sleep until a response arrives or request number `due` is due. If that request is overdue, its
// connection is usually still busy, so sleep briefly.
static void sleep_until_due(const step *s, uint64_t start, uint64_t due) {
    uint64_t at = start + (uint64_t)((double)due * 1e9 / s->rate), now = clock_ns(CLOCK_MONOTONIC);
    uint64_t wait = at > now ? at - now : 100000;
    struct timespec timeout = {(time_t)(wait / 1000000000u), (long)(wait % 1000000000u)};
    ppoll(&(struct pollfd){.fd = poller, .events = POLLIN}, 1, &timeout, NULL);
}

// Send requests until the step runs out of time or keys. Then wait for the requests in flight, so
// that the next step knows every context. On a busy machine a short step may see no response at
// all, so the step is extended until one arrives.
static void run_requests(const step *s, uint32_t *next, measurement *m) {
    struct epoll_event events[256];
    unsigned in_flight = 0;
    uint64_t start = clock_ns(CLOCK_MONOTONIC), heard = start;
    bool warm = s->sequential, stopping = false;
    uint64_t due = 0;
    begin_measurement(m, start);
    for (unsigned i = 0; i < s->connections && !(s->rate > 0); i++) {
        for (unsigned number = 0; number < s->depth; number++)
            in_flight += issue(s, i, number, &next[i]);
        flush_output(&connections[i], i);
    }
    while (in_flight || (s->rate > 0 && !stopping)) {
        if (s->rate > 0 && !stopping) in_flight += issue_due(s, next, start, &due);
        if (s->rate > 0 && sleeps) sleep_until_due(s, start, due);
        int ready = epoll_wait(poller, events, 256, s->rate > 0 ? 0 : 100);
        uint64_t now = clock_ns(CLOCK_MONOTONIC);
        if (ready > 0 || !in_flight) heard = now;
        if (now - heard > 15000000000u) {
            fprintf(stderr, "loadgen: no answer for 15 s, %u in flight\n", in_flight);
            exit(1);
        }
        if (!warm && (double)(now - start) > s->warm * 1e9) {
            warm = true;
            begin_measurement(m, now);
        } else if (warm && !stopping && !s->sequential && counts.operations &&
                   (double)(now - m->start) > s->seconds * 1e9) {
            stopping = true;
            end_measurement(m);
        }
        for (int i = 0; i < ready; i++) {
            unsigned index = events[i].data.u32;
            if (events[i].events & ~(uint32_t)EPOLLOUT)
                in_flight -= receive(s, index, &next[index], stopping);
            flush_output(&connections[index], index);
        }
    }
    if (!stopping) end_measurement(m);
}

// Run one step. Its connections are assigned to the ports round-robin, starting at `first_port`.
static void run_step(const step *s, unsigned first_port) {
    uint32_t *next = calloc(s->connections, sizeof *next);
    poller = epoll_create1(EPOLL_CLOEXEC);
    if (!next || poller < 0) die("step");
    for (unsigned i = 0; i < s->connections; i++)
        open_connection(&connections[i], i, s->depth, first_port);
    run_requests(s, next, &measured);
    for (unsigned i = 0; i < s->connections; i++) close_connection(&connections[i]);
    close(poller);
    free(next);
}

static bool parse_step(const char *text, step *s) {
    *s = (step){.connections = 16, .depth = 16, .sequential = true};
    if (!strncmp(text, "fill", 4)) s->put_percent = 100;
    else if (strncmp(text, "learn", 5)) {
        s->sequential = false;
        if (sscanf(text, "%ux%u %d %lf %lf %lf %d", &s->connections, &s->depth, &s->put_percent,
                   &s->warm, &s->seconds, &s->rate, &s->is_set) < 5)
            return false;
    }
    // If more than half of a slice were in flight, it would be slow to find an idle key.
    return s->connections && s->connections <= CONNECTIONS_MAX && s->depth &&
           s->depth <= DEPTH_MAX && s->connections * s->depth * 2 <= key_count;
}

static void run_text(const char *text) {
    step s;
    counts = (tally){0};
    if (!parse_step(text, &s)) {
        fprintf(stderr, "loadgen: no step, or too many requests for the keys: %s\n", text);
        exit(2);
    }
    run_step(&s, 0);
    // Write every key through each node, as happens over time in real use. Every version vector
    // then has an element for each node, so later puts do not change its size.
    if (s.sequential && s.put_percent)
        for (unsigned first_port = 1; first_port < port_count; first_port++)
            run_step(&s, first_port);
    print_measurement(&s, &measured);
}

static void parse_options(int count, char **arguments) {
    table = from_hex("64656661756c7400", &table_bytes);  // "default"
    for (int option; (option = getopt(count, arguments, "p:c:S:sP:H:t:k:v:r:w:D:n:")) != -1;) {
        char *text = optarg;
        switch (option) {
        case 'p':
            for (text = strtok(text, ","); text && port_count < PORTS_MAX; text = strtok(NULL, ","))
                ports[port_count++] = (uint16_t)atoi(text);
            break;
        case 'c':
            for (text = strtok(text, ","); text && offset_count < PORTS_MAX;
                 text = strtok(NULL, ","))
                clock_offsets_us[offset_count++] = atoll(text);
            break;
        case 'S': set_fields = from_hex(text, &set_bytes); break;
        case 's': sleeps = true; break;
        case 'P':
            for (text = strtok(text, ","); text && pid_count < PIDS_MAX; text = strtok(NULL, ","))
                pids[pid_count++] = atoi(text);
            break;
        case 'H': hello = from_hex(text, &hello_bytes); break;
        case 't': free(table); table = from_hex(text, &table_bytes); break;
        case 'k': key_count = (unsigned)atoi(text); break;
        case 'n': nodes = from_hex(text, &node_bytes); break;
        case 'v': value_bytes = (unsigned)atoi(text); break;
        case 'r': r = (uint8_t)atoi(text); break;
        case 'w': w = (uint8_t)atoi(text); break;
        case 'D': durability = (uint8_t)atoi(text); break;
        default: exit(2);
        }
    }
    if (nodes && node_bytes != key_count) die("-n: a byte for each key, please");
    if (!port_count || !hello || table_bytes != TABLE_ID_BYTES || value_bytes < 32 ||
        offset_count != port_count || set_bytes != 3 || optind == count) {
        fprintf(stderr, "usage: loadgen -p PORTS -c OFFSETS -H HELLO -S FIELDS [options] STEP...\n");
        exit(2);
    }
}

int main(int count, char **arguments) {
    parse_options(count, arguments);
    keys = calloc(key_count, sizeof *keys);
    connections = calloc(CONNECTIONS_MAX, sizeof *connections);
    value = allocate(value_bytes);
    if (!keys || !connections) die("calloc");
    memset(value, 'v', value_bytes);
    if (strcmp(arguments[optind], "-")) {
        for (int i = optind; i < count; i++) run_text(arguments[i]);
    } else {
        char line[256];
        while (fgets(line, sizeof line, stdin) && line[0] != '\n') run_text(line);
    }
    for (unsigned i = 0; i < key_count; i++) free(keys[i].context);
    free(keys);
    free(connections);
    free(value);
    free(hello);
    free(set_fields);
    free(nodes);
    free(table);
    return 0;
}
