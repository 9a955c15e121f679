// A latency histogram whose buckets are about 1.5 percent wide.
#ifndef KVORUM_LATENCIES_H
#define KVORUM_LATENCIES_H

#include <stdint.h>

enum { BUCKETS = 64 * 64 };

static inline unsigned bucket_of(uint64_t ns) {
    if (ns < 64) return (unsigned)ns;
    unsigned exponent = 63u - (unsigned)__builtin_clzll(ns);
    return (exponent - 5) * 64 + (unsigned)(ns >> (exponent - 6) & 63);
}

static inline double bucket_us(unsigned bucket) {
    if (bucket < 64) return bucket / 1e3;
    unsigned exponent = bucket / 64 + 5;
    return ((double)((64ull + bucket % 64) << (exponent - 6)) +
            (double)(1ull << (exponent - 6)) / 2) / 1e3;
}

static inline double percentile_us(const uint64_t latencies[BUCKETS], double share) {
    uint64_t total = 0, below = 0;
    for (unsigned i = 0; i < BUCKETS; i++) total += latencies[i];
    for (unsigned i = 0; i < BUCKETS; i++)
        if ((below += latencies[i]) > (double)total * share) return bucket_us(i);
    for (unsigned i = BUCKETS; i--;)
        if (latencies[i]) return bucket_us(i);
    return 0;
}

#endif
