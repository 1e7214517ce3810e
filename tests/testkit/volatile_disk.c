/* Simulates a disk that loses unsynced data. Load it into an edge with LD_PRELOAD.
 *
 * Each fdatasync of a spool segment copies the segment to the directory $VOLATILE_DISK, and adds one byte to the file
 * `syncs` there. A test simulates a power failure by killing the edge and putting the copies in place of the segments.
 * These files in the directory change what a sync does:
 *
 *   stall   it never returns
 *   fail    it returns EIO
 *   skip    it returns success and saves nothing
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#define CHUNK_BYTES 65536

/* Copies the used part of a segment. The rest is zeros. */
static void save_segment(int segment, int disk, const char *name) {
  static const char zeros[CHUNK_BYTES];
  char chunk[CHUNK_BYTES];
  int copy = openat(disk, name, O_WRONLY | O_CREAT, 0600);
  ssize_t count;
  for (off_t at = 0; (count = pread(segment, chunk, CHUNK_BYTES, at)) > 0 && memcmp(chunk, zeros, count); at += count)
    if (write(copy, chunk, count) != count) abort();
  close(copy);
  int counter = openat(disk, "syncs", O_WRONLY | O_CREAT | O_APPEND, 0600);
  if (write(counter, ".", 1) != 1) abort();
  close(counter);
}

int fdatasync(int file) {
  char link[64], path[PATH_MAX] = "";
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  ssize_t length = readlink(link, path, sizeof path - 1);
  if (length < 4 || strcmp(path + length - 4, ".seg")) return syscall(SYS_fdatasync, file);

  int disk = open(getenv("VOLATILE_DISK"), O_DIRECTORY);
  while (faccessat(disk, "stall", F_OK, 0) == 0) pause();
  int fails = faccessat(disk, "fail", F_OK, 0) == 0;
  if (!fails && faccessat(disk, "skip", F_OK, 0) != 0) save_segment(file, disk, strrchr(path, '/') + 1);
  close(disk);
  errno = EIO;
  return fails ? -1 : 0;
}
