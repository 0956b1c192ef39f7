/* The processes that have memory on the stand-in's cards. Each locks a file in HOME_DIR/processes, so it counts for as
 * long as it lives, and the kernel tells each reader its id in the reader's own namespace.
 */
#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { MOST_PROCESSES = 64 };
typedef struct { int card; unsigned long long bytes; } Record;
typedef struct { Record record; int pid; char path[512]; } Process;

static char own_path[512];

/* Lists the living processes but the calling one, which would lose its lock by closing its own file. */
static int other_processes(Process *found) {
    int count = 0;
    DIR *directory = opendir(HOME_DIR "/processes");
    for (struct dirent *entry; directory && count < MOST_PROCESSES && (entry = readdir(directory));) {
        Process *one = found + count;
        snprintf(one->path, sizeof one->path, HOME_DIR "/processes/%s", entry->d_name);
        int fd = entry->d_name[0] == '.' || !strcmp(one->path, own_path) ? -1 : open(one->path, O_RDONLY);
        struct flock lock = {.l_type = F_WRLCK};
        if (fd < 0) continue;
        fcntl(fd, F_GETLK, &lock);
        one->pid = lock.l_pid;
        count += lock.l_type != F_UNLCK && read(fd, &one->record, sizeof(Record)) == sizeof(Record);
        close(fd);
    }
    if (directory) closedir(directory);
    return count;
}
