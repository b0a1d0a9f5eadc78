"""Shows a file at another place, where a sync takes milliseconds, as on the volumes of a cloud.

    slow_file.py FILE MOUNT_POINT MILLISECONDS

Nothing is made durable by it. It ends with SIGTERM.
"""

import os
import sys
import time

from fusepy import FUSE, Operations


class SlowFile(Operations):
    def __init__(self, path, seconds):
        self.file, self.seconds = os.open(path, os.O_RDWR), seconds

    def getattr(self, *_):
        status = os.fstat(self.file)
        return {"st_mode": status.st_mode, "st_size": status.st_size, "st_nlink": 1}

    def read(self, _path, length, offset, _handle):
        return os.pread(self.file, length, offset)

    def write(self, _path, data, offset, _handle):
        return os.pwrite(self.file, data, offset)

    def fsync(self, *_):
        time.sleep(self.seconds)


if __name__ == "__main__":
    image, mount_point, milliseconds = sys.argv[1:]
    FUSE(SlowFile(image, float(milliseconds) / 1000), mount_point, foreground=True, nothreads=True,
         big_writes=True)
