/* Makes the nth write, sync, rename or unlink below a folder fail, for every library of a process.
   Preloaded by tests/faults.py, which says through faults_arm what fails and when. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

static char folder[PATH_MAX];
static long counted, failing;
static int error, lasting;

/* From now on, call number `nth` fails with `number`; 0 counts alone. With `last`, all later writes fail, too. */
void faults_arm(const char *below, long nth, int number, int last) {
  snprintf(folder, sizeof folder, "%s", below);
  counted = 0, failing = nth, error = number, lasting = last;
}

long faults_counted(void) { return counted; }

static int fails(const char *path, int writes) {
  if (!folder[0] || strncmp(path, folder, strlen(folder))) return 0;
  counted++;
  if (!failing || !(counted == failing || (lasting && writes && counted > failing))) return 0;
  errno = error;
  return 1;
}

static int handle_fails(int handle, int writes) {
  char link[64], path[PATH_MAX];
  snprintf(link, sizeof link, "/proc/self/fd/%d", handle);
  ssize_t n = folder[0] ? readlink(link, path, sizeof path - 1) : -1;
  if (n < 0) return 0;
  path[n] = 0;
  return fails(path, writes);
}

static int name_fails(int handle, const char *name) {
  return name[0] == '/' || handle == -100 ? fails(name, 0) : handle_fails(handle, 0);
}

#define REAL(name) __typeof__(&name) real = (__typeof__(&name))dlsym(RTLD_NEXT, #name)

ssize_t write(int f, const void *b, size_t n) { REAL(write); return handle_fails(f, 1) ? -1 : real(f, b, n); }
ssize_t writev(int f, const struct iovec *v, int n) { REAL(writev); return handle_fails(f, 1) ? -1 : real(f, v, n); }
ssize_t pwrite(int f, const void *b, size_t n, off_t o) { REAL(pwrite); return handle_fails(f, 1) ? -1 : real(f, b, n, o); }
ssize_t pwrite64(int f, const void *b, size_t n, off64_t o) { REAL(pwrite64); return handle_fails(f, 1) ? -1 : real(f, b, n, o); }
size_t fwrite(const void *b, size_t s, size_t n, FILE *f) { REAL(fwrite); return handle_fails(fileno(f), 1) ? 0 : real(b, s, n, f); }
int fsync(int f) { REAL(fsync); return handle_fails(f, 0) ? -1 : real(f); }
int fdatasync(int f) { REAL(fdatasync); return handle_fails(f, 0) ? -1 : real(f); }
int rename(const char *a, const char *b) { REAL(rename); return fails(b, 0) ? -1 : real(a, b); }
int renameat(int f, const char *a, int g, const char *b) { REAL(renameat); return name_fails(g, b) ? -1 : real(f, a, g, b); }
int unlink(const char *a) { REAL(unlink); return fails(a, 0) ? -1 : real(a); }
int unlinkat(int f, const char *a, int flags) { REAL(unlinkat); return name_fails(f, a) ? -1 : real(f, a, flags); }
