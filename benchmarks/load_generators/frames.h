// The frames of kvorum's native protocol that the load generator needs. docs/reference/wire.md and
// docs/reference/storage.md describe the layouts.
//
// The wire format is little-endian, and so is every machine that this code supports, so headers are
// packed structs that overlay the bytes.
#ifndef KVORUM_FRAMES_H
#define KVORUM_FRAMES_H

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "the heads below are laid over little-endian bytes"
#endif

#define PACKED __attribute__((packed))

enum kind {
    WELCOME = 0x02,
    PUT = 0x30, GET = 0x31, PUT_OK = 0x40, GET_OK = 0x41, REFUSED = 0x42, UNKNOWN = 0x43,
};

enum { LENGTH_BYTES = 4, TABLE_ID_BYTES = 8, DOT_BYTES = 16 };

typedef struct PACKED {
    uint8_t kind, flags;
    uint16_t partition_key_bytes;
    uint32_t request;
    uint8_t w, durability, sloppy, content_type_bytes;
    uint16_t sort_key_bytes;
    uint8_t retry_flags, lifetime;
    uint32_t context_bytes;
    uint8_t table[TABLE_ID_BYTES], client[8];
    uint64_t counter, first_sent, lowest_open, ttl;
} put_head;  // followed by partition key, sort key, context, content type, value

typedef struct PACKED {
    uint8_t kind, flags;
    uint16_t partition_key_bytes;
    uint32_t request;
    uint8_t r, sloppy;
    uint16_t sort_key_bytes;
    uint8_t table[TABLE_ID_BYTES];
} get_head;  // followed by partition key, sort key

typedef struct PACKED {
    uint8_t kind, flags;
    uint16_t ack_count;
    uint32_t request;
    uint16_t coordinator, w;
    uint32_t context_bytes;
} put_ok_head;  // followed by acks, context

typedef struct PACKED {
    uint16_t member;
    uint8_t level, fallback;
} put_ack;

typedef struct PACKED {
    uint8_t kind, flags;
    uint16_t value_count;
    uint32_t request;
    uint16_t coordinator, replica_count;
    uint32_t context_bytes;
} get_ok_head;  // followed by replicas (u16 each), context, values as in a record

typedef struct PACKED {
    uint8_t dot[DOT_BYTES];
    uint64_t clock, expiry;
    uint8_t client[8];
    uint64_t counter;
    uint32_t bytes;
    uint8_t flags, content_type_bytes;
    uint16_t zero;
} value_head;  // followed by content type, bytes

_Static_assert(sizeof(put_head) == 68, "as in client_frames.py");
_Static_assert(sizeof(get_head) == 20, "as in client_frames.py");
_Static_assert(sizeof(put_ok_head) == 16 && sizeof(get_ok_head) == 16, "as in client_frames.py");
_Static_assert(sizeof(value_head) == 56, "as in record.py");

static inline uint32_t load32(const uint8_t *at) { uint32_t x; memcpy(&x, at, 4); return x; }
static inline void store32(uint8_t *at, uint32_t x) { memcpy(at, &x, 4); }

static inline void die(const char *what) {
    perror(what);
    exit(1);
}

static inline void *allocate(size_t bytes) {
    void *memory = malloc(bytes ? bytes : 1);
    if (!memory) die("malloc");
    return memory;
}

// Decode a hexadecimal command-line argument. The result is never freed.
static inline uint8_t *from_hex(const char *digits, size_t *bytes) {
    *bytes = strlen(digits) / 2;
    uint8_t *decoded = allocate(*bytes);
    for (size_t i = 0; i < *bytes; i++) {
        unsigned value;
        if (sscanf(digits + 2 * i, "%2x", &value) != 1) {
            fprintf(stderr, "not hexadecimal: %s\n", digits);
            exit(2);
        }
        decoded[i] = (uint8_t)value;
    }
    return decoded;
}

#endif
