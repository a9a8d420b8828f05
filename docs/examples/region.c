/* Writes one part of a file that other machines write too, in random order.
 *
 *   cc -o region region.c && ./region /mnt/ministry/shared 0
 */
#include <err.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

struct ministry_region {
    uint64_t offset, length;
};
#define MINISTRY_OPEN_REGION _IOW('M', 1, struct ministry_region)
#define MINISTRY_CLOSE_REGION _IOW('M', 2, struct ministry_region)

enum { PAGE = 4096, PAGES = 256 };

int main(int argc, char **argv) {
    if (argc != 3)
        errx(2, "usage: region FILE PART");
    uint64_t part = strtoull(argv[2], NULL, 10);
    int file = open(argv[1], O_WRONLY | O_CREAT, 0666);
    if (file < 0)
        err(1, "%s", argv[1]);

    /* The region ends when the file is closed. Other file systems answer ENOTTY. */
    struct ministry_region region = {part * PAGES * PAGE, PAGES * PAGE};
    if (ioctl(file, MINISTRY_OPEN_REGION, &region) < 0)
        warn("writing without a region");

    char page[PAGE];
    memset(page, 'a' + part % 26, PAGE);
    for (int step = 0; step < PAGES; step++)
        if (pwrite(file, page, PAGE, region.offset + step * 101 % PAGES * PAGE) != PAGE)
            err(1, "write");
    if (close(file) < 0)
        err(1, "close");
    return 0;
}
