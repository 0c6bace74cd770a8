package dirty

import "sauh.dev/sauh/internal/storage"

// MarkBitmap names the bitmap that gives a disk a mark in [Disk.Marks]. The target of a migration adds it before the
// guest runs.
func MarkBitmap(m storage.Mark) string { return bitmapOf(m) }
