/* Stands in for libcuda.so.1 and libamdhip64.so, as far as `selftest` and card_user.c use them. It computes on the
 * processor.
 *
 * The process sees the cards whose digits are in CUDA_VISIBLE_DEVICES, and that digit ends a card's UUID.
 * The file HOME_DIR/compute_fault may say `init`, `order` (the numbers mean other cards), `memory`, `result`, or `all`
 * (the variable is ignored).
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include "stand_in_processes.h"

enum { SUCCESS, OUT_OF_MEMORY = 2, NO_DEVICE = 100, INVALID_CONTEXT = 201, NOT_FOUND = 500, UNKNOWN = 999 };
static char fault[16];
static void *current;
static volatile Record *own;

static const char *visible(void) { return strcmp(fault, "all") ? getenv("CUDA_VISIBLE_DEVICES") : "0,1,2"; }

int cuInit(unsigned flags) {
    FILE *file = fopen(HOME_DIR "/compute_fault", "r");
    if (file) fscanf(file, "%15s", fault);
    return !strcmp(fault, "init") ? UNKNOWN : *visible() ? SUCCESS : NO_DEVICE;
}

int cuGetErrorName(int code, const char **name) {
    *name = code == OUT_OF_MEMORY ? "CUDA_ERROR_OUT_OF_MEMORY" : NULL;
    return SUCCESS;
}

int cuDeviceGetUuid_v2(char *uuid, int device) {
    memset(uuid, 0, 16);
    uuid[15] = atoi(visible() + 2 * device) + !strcmp(fault, "order");
    return SUCCESS;
}

int cuDriverGetVersion(int *version) { *version = 12080; return SUCCESS; }
int cuDeviceGetCount(int *count) { *count = (strlen(visible()) + 1) / 2; return SUCCESS; }
int cuDeviceGet(int *device, int index) { *device = index; return SUCCESS; }
int cuDevicePrimaryCtxRetain(void **context, int device) { *context = &current; return SUCCESS; }
int cuCtxSetCurrent(void *context) { current = context; return SUCCESS; }
int cuModuleLoadData(char **module, char *ptx) { *module = ptx; return current == &current ? SUCCESS : INVALID_CONTEXT; }
int cuModuleGetFunction(char **kernel, char *ptx, char *name) { return (*kernel = strstr(ptx, name)) ? SUCCESS : NOT_FOUND; }
int cuMemcpyDtoH_v2(void *host, void *device, size_t size) { memcpy(host, device, size); return SUCCESS; }

/* Returns what the other processes leave of a card. */
static long long free_bytes(int card) {
    long long mib = 0;
    FILE *file = fopen(HOME_DIR "/cards", "r");
    for (int line = 0; line <= card; line++) fscanf(file, "%*d %lld %*[^\n]", &mib);
    fclose(file);
    long long left = mib << 20;
    Process others[MOST_PROCESSES];
    for (Process *each = others + other_processes(others); each-- > others;)
        if (each->record.card == card) left -= each->record.bytes;
    return left;
}

static void list_own_process(void) {
    int fd = mkstemp(strcpy(own_path, HOME_DIR "/processes/XXXXXX"));
    fchmod(fd, 0666);
    write(fd, &(Record){atoi(visible())}, sizeof(Record));
    fcntl(fd, F_SETLK, &(struct flock){.l_type = F_WRLCK});
    own = mmap(NULL, sizeof(Record), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
}

/* Only the first page of an allocation exists, which is all that the programs touch. */
int cuMemAlloc_v2(void **memory, size_t size) {
    if (!own) list_own_process();
    if (!strcmp(fault, "memory") || (long long)(own->bytes + size) > free_bytes(own->card)) return OUT_OF_MEMORY;
    own->bytes += size;
    *memory = calloc(1, 4096);
    return SUCCESS;
}

int cuMemsetD32_v2(int *memory, int value, size_t count) {
    while (count--) memory[count] = value;
    return SUCCESS;
}

int cuLaunchKernel(char *kernel, unsigned grid_x, unsigned grid_y, unsigned grid_z, unsigned block_x, unsigned block_y,
                   unsigned block_z, unsigned shared_bytes, void *stream, void **parameters, void **extra) {
    unsigned *output = *(unsigned **)parameters[0];
    for (unsigned i = 0; i < block_x; i++) output[i] = i * i + !strcmp(fault, "result");
    return SUCCESS;
}

int hipInit(unsigned flags) { return cuInit(flags); }
int hipDriverGetVersion(int *version) { return cuDriverGetVersion(version); }
int hipGetDeviceCount(int *count) { return cuDeviceGetCount(count); }
int hipDeviceGet(int *device, int index) { return cuDeviceGet(device, index); }
int hipDeviceGetUuid(char *uuid, int device) { memset(uuid, '0', 16); uuid[15] = visible()[2 * device]; return SUCCESS; }
const char *hipGetErrorName(int code) { return code == OUT_OF_MEMORY ? "hipErrorOutOfMemory" : "hipErrorUnknown"; }
int hipSetDevice(int device) { return SUCCESS; }
int hipMalloc(void **memory, size_t size) { return cuMemAlloc_v2(memory, size); }
int hipMemsetD32(int *memory, int value, size_t count) { return cuMemsetD32_v2(memory, value, count); }
int hipMemcpyDtoH(void *host, void *device, size_t size) { return cuMemcpyDtoH_v2(host, device, size); }
