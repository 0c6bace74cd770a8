package dirty

import "sauh.dev/sauh/internal/storage"

// MarkBitmap returns the name of the dirty bitmap that tracks a disk's changes since the snapshot m; see [Disk.Marks].
// The target of a migration adds it before the guest runs.
func MarkBitmap(m storage.Mark) string { return bitmapOf(m) }
