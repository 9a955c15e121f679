// A load generator for other stores. It sends prepared requests in which only the key changes.
//
//   peerload FRAMING PORTS PIDS KEYS HELLO PUT GET
//
//   FRAMING  how to recognize the end of a response, and a failed response:
//            line   Redis: one line, or two for a value
//            lines  Redis with WAIT after each put: two lines
//            cql    Cassandra: a length-prefixed frame with the opcode RESULT
//            http2  gRPC: data, followed by headers that end the stream
//   HELLO    the handshake in hexadecimal, or "-" for none. Its response is ignored.
//   PUT GET  the requests in hexadecimal, with k000000000000000 as a placeholder for the key
//
// Each line of standard input is a step. Each step prints a line of JSON, as in loadgen.c:
//
//   fill                           put every key once
//   put|get C WARM SECONDS RATE    C connections with one request in flight on each. RATE is as in
//                                  loadgen.c. With 0, each response triggers the next request.
//
// The program exits if it receives an error response.
#define _GNU_SOURCE
#include "clocks.h"
#include "latencies.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

enum {
    CONNECTIONS_MAX = 4096, PORTS_MAX = 64, KEY_BYTES = 16, IN_BYTES = 1 << 17,
    CQL_HEAD = 9, CQL_RESULT = 8,
    HTTP2_HEAD = 9, HTTP2_DATA = 0, HTTP2_HEADERS = 1, HTTP2_END_STREAM = 1,
};

typedef struct { uint8_t *bytes; size_t count, key; } request;

typedef struct {
    int fd;
    bool in_flight, has_data;    // has_data: the HTTP/2 response contained a data frame
    uint32_t stream;
    uint64_t sent;
    size_t bytes;
    uint8_t *in;
} connection;

typedef size_t framing(connection *c);

static connection connections[CONNECTIONS_MAX];
static uint16_t ports[PORTS_MAX];
static pid_t pids[PORTS_MAX];
static unsigned port_count, pid_count, key_count;
static bool is_http2, waits;
static uint64_t latencies[BUCKETS];

static void die(const char *what) {
    perror(what);
    exit(1);
}

static void refuse(const connection *c) {
    fprintf(stderr, "peerload: answered ");
    for (size_t at = 0; at < c->bytes && at < 300; at++)
        fputc(c->in[at] >= ' ' && c->in[at] < 127 ? c->in[at] : '.', stderr);
    fputc('\n', stderr);
    exit(1);
}

static uint32_t big_endian(const uint8_t *at, unsigned bytes) {
    uint32_t number = 0;
    while (bytes--) number = number << 8 | *at++;
    return number;
}

// Each framing function returns the length of the response, or 0 if it is still incomplete.

static size_t lines_end(connection *c) {
    unsigned lines = waits || c->in[0] == '$' ? 2 : 1;
    if (c->in[0] == '-' || !memcmp(c->in, "$-1", 3)) refuse(c);
    for (size_t at = 0; at < c->bytes; at++)
        if (c->in[at] == '\n' && !--lines) return at + 1;
    return 0;
}

static size_t cql_end(connection *c) {
    if (c->bytes < CQL_HEAD) return 0;
    size_t bytes = CQL_HEAD + big_endian(c->in + 5, 4);
    if (c->bytes < bytes) return 0;
    if (c->in[4] != CQL_RESULT) refuse(c);
    return bytes;
}

// Connection-level frames, such as SETTINGS, are not part of a response and are skipped.
static size_t http2_end(connection *c) {
    for (size_t at = 0; c->bytes - at >= HTTP2_HEAD;) {
        const uint8_t *head = c->in + at;
        size_t bytes = HTTP2_HEAD + big_endian(head, 3);
        if (c->bytes - at < bytes) break;
        at += bytes;
        if (head[3] == HTTP2_DATA) c->has_data = true;
        if (head[3] != HTTP2_HEADERS || !(head[4] & HTTP2_END_STREAM)) continue;
        if (!c->has_data) refuse(c);
        return at;
    }
    return 0;
}

static void send_request(connection *c, const request *r, unsigned number, uint64_t now) {
    char key[KEY_BYTES + 1];
    snprintf(key, sizeof key, "k%015u", number);
    memcpy(r->bytes + r->key, key, KEY_BYTES);
    for (size_t at = 0; is_http2 && at < r->count; at += HTTP2_HEAD + big_endian(r->bytes + at, 3))
        for (int i = 0; i < 4; i++) r->bytes[at + 5 + i] = (uint8_t)(c->stream >> (24 - 8 * i));
    c->stream += 2;
    c->has_data = false;
    c->in_flight = true;
    c->sent = now;
    if (send(c->fd, r->bytes, r->count, MSG_NOSIGNAL) != (ssize_t)r->count) die("send");
}

// Read from the connection, and return whether the response is complete.
static bool receive(connection *c, framing *end) {
    ssize_t count = recv(c->fd, c->in + c->bytes, IN_BYTES - c->bytes, 0);
    if (count <= 0) die("peerload: a connection broke");
    c->bytes += (size_t)count;
    size_t bytes = c->in_flight ? end(c) : 0;
    if (!bytes) return false;
    c->bytes -= bytes;
    memmove(c->in, c->in + bytes, c->bytes);
    c->in_flight = false;
    return true;
}

static void open_connection(connection *c, unsigned index, int poller, const request *hello) {
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_port = htons(ports[index % port_count]),
                                  .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = c};
    int one = 1;
    if (!c->in && !(c->in = malloc(IN_BYTES))) die("malloc");
    *c = (connection){.fd = socket(AF_INET, SOCK_STREAM, 0), .stream = 1, .in = c->in};
    if (c->fd < 0 || connect(c->fd, (struct sockaddr *)&address, sizeof address)) die("connect");
    setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    if (hello->count) {
        if (send(c->fd, hello->bytes, hello->count, MSG_NOSIGNAL) < 0) die("send");
        if (recv(c->fd, c->in, IN_BYTES, 0) <= 0) die("peerload: no greeting came");
    }
    if (epoll_ctl(poller, EPOLL_CTL_ADD, c->fd, &event)) die("epoll_ctl");
}

typedef struct { unsigned connections; double warm, seconds, rate; bool fills; } step;

static void run_step(const step *s, const request *hello, const request *r, framing *end) {
    struct epoll_event events[256];
    int poller = epoll_create1(EPOLL_CLOEXEC);
    for (unsigned i = 0; i < s->connections; i++)
        open_connection(&connections[i], i, poller, hello);
    uint64_t start = clock_ns(CLOCK_MONOTONIC), began = start, heard = start, due = 0;
    uint64_t operations = 0, cpu = cpu_ns(pids, pid_count), own = clock_ns(CLOCK_PROCESS_CPUTIME_ID);
    unsigned in_flight = 0, next = 0;
    bool warm = s->fills, stopping = false;
    memset(latencies, 0, sizeof latencies);
    while (in_flight || !stopping) {
        uint64_t now = clock_ns(CLOCK_MONOTONIC);
        // Send the requests that are due. Without a rate, a request is due as soon as its
        // connection is idle.
        for (unsigned busy = 0; !stopping && busy < s->connections; due++) {
            connection *c = &connections[due % s->connections];
            uint64_t at = s->rate > 0 ? start + (uint64_t)((double)due * 1e9 / s->rate) : now;
            if (at > now || (s->rate > 0 && c->in_flight)) break;
            if (c->in_flight) {
                busy++;
                continue;
            }
            send_request(c, r, s->fills ? next : (unsigned)random() % key_count, at);
            in_flight++;
            if (++next == key_count && s->fills) stopping = true;
            if (stopping) break;
        }
        int ready = epoll_wait(poller, events, 256, s->rate > 0 ? 0 : 100);
        now = clock_ns(CLOCK_MONOTONIC);
        if (ready > 0 || !in_flight) heard = now;
        if (now - heard > 15000000000u) die("peerload: no answer for 15 s");
        for (int i = 0; i < ready; i++) {
            connection *c = events[i].data.ptr;
            if (!receive(c, end)) continue;
            in_flight--;
            operations++;
            latencies[bucket_of(now - c->sent)]++;
        }
        if (!warm && (double)(now - start) >= s->warm * 1e9) {
            warm = true;
            operations = 0;
            memset(latencies, 0, sizeof latencies);
            began = now;
            cpu = cpu_ns(pids, pid_count);
            own = clock_ns(CLOCK_PROCESS_CPUTIME_ID);
        }
        if (warm && !s->fills && (double)(now - began) >= s->seconds * 1e9) break;
    }
    double passed = (double)(clock_ns(CLOCK_MONOTONIC) - began);
    cpu = cpu_ns(pids, pid_count) - cpu;
    own = clock_ns(CLOCK_PROCESS_CPUTIME_ID) - own;
    printf("{\"operations\": %lu, \"ops_per_second\": %.0f, \"server_cpu_us_per_op\": %.3f, "
           "\"server_utilisation\": %.3f, \"load_utilisation\": %.3f, \"p50_us\": %.1f, "
           "\"p99_us\": %.1f, \"p999_us\": %.1f}\n",
           operations, (double)operations / passed * 1e9,
           (double)cpu / 1e3 / (double)(operations + !operations), (double)cpu / passed,
           (double)own / passed, percentile_us(latencies, 0.5), percentile_us(latencies, 0.99),
           percentile_us(latencies, 0.999));
    fflush(stdout);
    for (unsigned i = 0; i < s->connections; i++) close(connections[i].fd);
    close(poller);
}

static request from_hex(const char *text) {
    request r = {.count = strcmp(text, "-") ? strlen(text) / 2 : 0};
    r.bytes = malloc(r.count + 1);
    if (!r.bytes) die("malloc");
    for (size_t i = 0; i < r.count; i++) {
        unsigned byte;
        if (sscanf(text + 2 * i, "%2x", &byte) != 1) die("hexadecimal");
        r.bytes[i] = (uint8_t)byte;
    }
    uint8_t *key = memmem(r.bytes, r.count, "k000000000000000", KEY_BYTES);
    r.key = key ? (size_t)(key - r.bytes) : 0;
    return r;
}

int main(int count, char **arguments) {
    if (count != 8) {
        fprintf(stderr, "usage: peerload FRAMING PORTS PIDS KEYS HELLO PUT GET\n");
        return 2;
    }
    waits = !strcmp(arguments[1], "lines");
    is_http2 = !strcmp(arguments[1], "http2");
    framing *end = is_http2 ? http2_end : strcmp(arguments[1], "cql") ? lines_end : cql_end;
    for (char *each = strtok(arguments[2], ","); each && port_count < PORTS_MAX; each = strtok(NULL, ","))
        ports[port_count++] = (uint16_t)atoi(each);
    for (char *each = strtok(arguments[3], ","); each && pid_count < PORTS_MAX; each = strtok(NULL, ","))
        pids[pid_count++] = atoi(each);
    key_count = (unsigned)atoi(arguments[4]);
    request hello = from_hex(arguments[5]), put = from_hex(arguments[6]), get = from_hex(arguments[7]);
    if (!port_count || !key_count) return 2;
    for (char line[256]; fgets(line, sizeof line, stdin);) {
        step s = {.connections = 64, .fills = !strncmp(line, "fill", 4)};
        if (!s.fills && (sscanf(line, "%*s %u %lf %lf %lf", &s.connections, &s.warm, &s.seconds,
                                &s.rate) != 4 || s.connections > CONNECTIONS_MAX)) {
            fprintf(stderr, "peerload: no step: %s", line);
            return 2;
        }
        const request *r = strncmp(line, "get", 3) ? &put : &get;
        run_step(&s, &hello, r, end);
    }
    return 0;
}
