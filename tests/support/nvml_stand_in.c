/* Stands in for libnvidia-ml.so.1, with the functions and return codes of NVML's API reference.
 *
 * nvmlInit reads files of the directory HOME_DIR, which is given to the compiler:
 *   cards   a line for each device: PARENT MIB ERROR RESERVED_MIB COMPUTE_MODE UUID NAME. 0 MiB is unified memory.
 *           PARENT is the line of a MIG instance's card, or -1.
 *   use     lines of PID UUID MIB PERCENT KIND (C or G). The last one of a living process on a device counts.
 *   driver  VERSION CUDA BRAND, such as `550.54.15 12040 5`. Without this file, the driver does not tell them.
 *   fault   `hang`, `slow`, `crash`, or the code that nvmlInit returns.
 * Programs that use the stand-in for CUDA are listed too (stand_in_processes.h).
 * With INIT_ERROR, which is given to the compiler too, this library fails whatever the files say.
 */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "stand_in_processes.h"

enum { SUCCESS, UNINITIALIZED, INVALID_ARGUMENT, NOT_SUPPORTED, NOT_FOUND = 6, INSUFFICIENT_SIZE };
enum { MOST = 64, MIG_PLACES = 7 };
typedef unsigned long long u64;
typedef struct { unsigned pid, percent; u64 bytes; char kind; } Use;
typedef struct { int parent, error, mode; u64 mib, reserved; char uuid[96], name[96]; Use uses[MOST]; unsigned use_count; } Device;
typedef struct { u64 total, free, used; } Memory;
typedef struct { unsigned version; u64 total, reserved, free, used; } Memory2;
typedef struct { unsigned gpu, memory; } Utilization;
typedef struct { unsigned pid; u64 bytes; unsigned gpu_instance, compute_instance; } ProcessInfo;
typedef struct { unsigned pid; u64 time; unsigned sm, memory, encoder, decoder; } ProcessSample;

static Device devices[MOST];
static int device_count, is_open, cuda_version, brand;
static char driver_version[80];

static void note_use(const char *uuid, Use use) {
    for (Device *device = devices; device < devices + device_count; device++) {
        unsigned place = 0;
        while (place < device->use_count && device->uses[place].pid != use.pid) place++;
        if (strcmp(device->uuid, uuid) || place == MOST) continue;
        device->uses[place] = use;
        device->use_count += place == device->use_count;
    }
}

int nvmlInitWithFlags(unsigned flags) {
    if (INIT_ERROR) return INIT_ERROR;
    char word[96] = "";
    FILE *file = fopen(HOME_DIR "/fault", "r");
    fscanf(file, "%95s", word);
    fclose(file);
    while (!strcmp(word, "hang")) pause();
    if (!strcmp(word, "crash")) _exit(139);
    if (!strcmp(word, "slow")) sleep(1);
    if (atoi(word)) return atoi(word);

    Device one = {0};
    file = fopen(HOME_DIR "/cards", "r");
    device_count = 0;
    while (fscanf(file, "%d %llu %d %llu %d %95s %95[^\n]",
                  &one.parent, &one.mib, &one.error, &one.reserved, &one.mode, one.uuid, one.name) == 7)
        devices[device_count++] = one;
    fclose(file);

    Use use;
    file = fopen(HOME_DIR "/use", "r");
    while (fscanf(file, "%u %95s %llu %u %c", &use.pid, word, &use.bytes, &use.percent, &use.kind) == 5) {
        use.bytes <<= 20;
        if (getpgid(use.pid) >= 0) note_use(word, use);
    }
    fclose(file);

    Process processes[MOST_PROCESSES];
    for (Process *each = processes + other_processes(processes); each-- > processes;)
        note_use(devices[each->record.card].uuid, (Use){each->pid, 0, each->record.bytes, 'C'});

    if ((file = fopen(HOME_DIR "/driver", "r"))) {
        fscanf(file, "%79s %d %d", driver_version, &cuda_version, &brand);
        fclose(file);
    }
    is_open = 1;
    return SUCCESS;
}

int nvmlShutdown(void) { is_open = 0; return SUCCESS; }

int nvmlSystemGetDriverVersion(char *text, unsigned size) {
    strncpy(text, driver_version, size);
    return *text ? SUCCESS : NOT_SUPPORTED;
}

int nvmlSystemGetCudaDriverVersion(int *version) { *version = cuda_version; return SUCCESS; }
int nvmlDeviceGetBrand(Device *device, int *type) { *type = brand; return SUCCESS; }
int nvmlDeviceGetCudaComputeCapability(Device *device, int *major, int *minor) { *major = 8; *minor = 6; return SUCCESS; }

static Device *child(int parent, unsigned index) {
    for (Device *device = devices; device < devices + device_count; device++)
        if (device->parent == parent && !index--) return device;
    return NULL;
}

int nvmlDeviceGetCount_v2(unsigned *count) {
    for (*count = 0; child(-1, *count); ++*count) {}
    return is_open ? SUCCESS : UNINITIALIZED;
}

int nvmlDeviceGetHandleByIndex_v2(unsigned index, Device **device) {
    return (*device = child(-1, index)) ? (*device)->error : INVALID_ARGUMENT;
}

int nvmlDeviceGetUUID(Device *device, char *text, unsigned size) { strncpy(text, device->uuid, size); return SUCCESS; }
int nvmlDeviceGetName(Device *device, char *text, unsigned size) { strncpy(text, device->name, size); return SUCCESS; }
int nvmlDeviceGetMaxMigDeviceCount(Device *device, unsigned *count) { *count = MIG_PLACES; return SUCCESS; }

int nvmlDeviceGetMigMode(Device *device, unsigned *current, unsigned *pending) {
    *current = *pending = child(device - devices, 0) != NULL;
    return strstr(device->name, "A100") ? SUCCESS : NOT_SUPPORTED;
}

int nvmlDeviceGetMigDeviceHandleByIndex(Device *device, unsigned index, Device **instance) {
    return (*instance = child(device - devices, index)) ? SUCCESS : NOT_FOUND;
}

int nvmlDeviceGetMemoryInfo(Device *device, Memory *memory) {
    *memory = (Memory){device->mib << 20};
    for (unsigned i = 0; i < device->use_count; i++) memory->used += device->uses[i].bytes;
    memory->free = memory->total - memory->used;
    return device->mib ? SUCCESS : NOT_SUPPORTED;
}

int nvmlDeviceGetMemoryInfo_v2(Device *device, Memory2 *memory) {
    Memory plain;
    int code = nvmlDeviceGetMemoryInfo(device, &plain);
    u64 reserved = device->reserved << 20;
    *memory = (Memory2){memory->version, plain.total, reserved, plain.free - reserved, plain.used};
    return code;
}

int nvmlDeviceGetComputeMode(Device *device, int *mode) { *mode = device->mode; return SUCCESS; }

int nvmlDeviceGetUtilizationRates(Device *device, Utilization *rates) {
    *rates = (Utilization){0};
    for (unsigned i = 0; i < device->use_count; i++) rates->gpu += device->uses[i].percent;
    return device->parent < 0 ? SUCCESS : NOT_SUPPORTED;
}

static int list_processes(Device *device, char kind, unsigned *count, ProcessInfo *infos) {
    unsigned room = *count;
    *count = 0;
    for (Use *use = device->uses; use < device->uses + device->use_count; use++)
        if (use->kind == kind && ++*count <= room) infos[*count - 1] = (ProcessInfo){use->pid, use->bytes, -1, -1};
    return *count > room ? INSUFFICIENT_SIZE : SUCCESS;
}

int nvmlDeviceGetComputeRunningProcesses_v3(Device *device, unsigned *count, ProcessInfo *infos) {
    return list_processes(device, 'C', count, infos);
}

int nvmlDeviceGetGraphicsRunningProcesses_v3(Device *device, unsigned *count, ProcessInfo *infos) {
    return list_processes(device, 'G', count, infos);
}

int nvmlDeviceGetProcessUtilization(Device *device, ProcessSample *samples, unsigned *count, u64 since) {
    if (device->parent >= 0) return NOT_SUPPORTED;
    *count = samples ? 0 : MOST;
    if (!samples) return INSUFFICIENT_SIZE;
    for (Use *use = device->uses; use < device->uses + device->use_count; use++)
        if (use->percent) samples[(*count)++] = (ProcessSample){use->pid, since + 1, use->percent};
    return *count ? SUCCESS : NOT_FOUND;
}
