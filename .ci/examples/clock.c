// Preloaded into PostgreSQL, this adds to its time the seconds in the file CLOCK_FILE, a 64-bit integer that may change.
//
// libfaketime would open a file for each reading, which is not safe in a signal handler. PostgreSQL reads the time in one.
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const int64_t none = 0;
static const volatile int64_t *ahead = &none; // other libraries may ask for the time before map_file has run

__attribute__((constructor)) static void map_file(void) {
	int file = open(getenv("CLOCK_FILE"), O_RDONLY);
	ahead = mmap(NULL, sizeof *ahead, PROT_READ, MAP_SHARED, file, 0);
	if (ahead == MAP_FAILED) {
		abort();
	}
	close(file);
}

int gettimeofday(struct timeval *restrict result, void *restrict zone) {
	struct timespec now;
	clock_gettime(CLOCK_REALTIME, &now);
	*result = (struct timeval){now.tv_sec + *ahead, now.tv_nsec / 1000};
	return 0;
}

time_t time(time_t *result) {
	struct timeval now;
	gettimeofday(&now, NULL);
	if (result) {
		*result = now.tv_sec;
	}
	return now.tv_sec;
}
