/* Uses a card through the driver alone, so it needs no toolkit, and runs on the stand-in too.
 *
 *   card_user                  prints the UUIDs of the cards that it sees
 *   card_user MIB PAUSE_MS     takes that memory, or with MIB 0 all that is free, and prints `ready`
 *   card_user MIB PAUSE_MS N   then counts to N on the card, with a pause before each number, prints each and exits
 * Without N it does nothing more on the card. A further word, WORK_MS, keeps the card busy so long for each number.
 */
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { NO_DEVICE = 100, PIECE_MIB = 64 };
static void *cuda;
typedef int (*Function)(size_t, size_t, size_t);

#define TRY(name, a, b, c) ((Function)dlsym(cuda, #name))((size_t)(a), (size_t)(b), (size_t)(c))
#define CALL(name, a, b, c) check(TRY(name, a, b, c), #name)

static void check(int code, const char *name) {
    if (code) fprintf(stderr, "%s returned %d\n", name, code), exit(1);
}

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void print_cards(void) {
    int count = 0, code = TRY(cuInit, 0, 0, 0);
    if (code == NO_DEVICE) return;
    check(code, "cuInit");
    CALL(cuDeviceGetCount, &count, 0, 0);
    for (int device = 0; device < count; device++) {
        unsigned char uuid[16];
        CALL(cuDeviceGetUuid_v2, uuid, device, 0);
        printf("GPU");
        for (int i = 0; i < 16; i++) printf(i == 0 || (i >= 4 && i <= 10 && i % 2 == 0) ? "-%02x" : "%02x", uuid[i]);
        puts("");
    }
}

int main(int count, char **words) {
    setlinebuf(stdout);
    if (!(cuda = dlopen("libcuda.so.1", RTLD_NOW))) return fprintf(stderr, "%s\n", dlerror()), count > 1;
    if (count == 1) return print_cards(), 0;

    size_t mib = atol(words[1]), memory, more;
    void *context;
    CALL(cuInit, 0, 0, 0);
    CALL(cuDevicePrimaryCtxRetain, &context, 0, 0);
    CALL(cuCtxSetCurrent, context, 0, 0);
    CALL(cuMemAlloc_v2, &memory, (mib ? mib : PIECE_MIB) << 20, 0);
    while (!mib && !TRY(cuMemAlloc_v2, &more, PIECE_MIB << 20, 0)) {}
    CALL(cuMemsetD32_v2, memory, 0, 1);
    puts("ready");
    while (count == 3) pause();

    for (unsigned number = 0; number < atoi(words[3]);) {
        usleep(1000 * atoi(words[2]));
        for (long until_ms = now_ms() + (count > 4 ? atol(words[4]) : 0); now_ms() < until_ms;) {
            CALL(cuMemsetD32_v2, memory, number, mib << 18);
            CALL(cuMemcpyDtoH_v2, &number, memory, sizeof number);
        }
        CALL(cuMemsetD32_v2, memory, number + 1, 1);
        CALL(cuMemcpyDtoH_v2, &number, memory, sizeof number);
        printf("%u\n", number);
    }
    return 0;
}
