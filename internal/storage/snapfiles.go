package storage

import (
	"slices"
	"strings"
)

// snapshotPrefix begins the name of a file that is the snapshot of a raw image.
const snapshotPrefix = "snap_"

// SnapshotFile returns the name of a raw image's snapshot, which is stored next to it: "snap_NAME_vm-100-disk-0.raw".
func SnapshotFile(image, snapshot string) string { return snapshotPrefix + snapshot + "_" + image }

// SnapshotsAmong returns the snapshots of a raw image, given the names of all files in its directory, in their order.
// If the name of another image ends with this image's name, the files that match the longer name are that image's.
func SnapshotsAmong(files []string, image string) (snapshots []string) {
	longer := slices.DeleteFunc(slices.Clone(files), func(f string) bool {
		return strings.HasPrefix(f, snapshotPrefix) || !strings.HasSuffix(f, "_"+image)
	})
	for _, f := range files {
		name, isSnapshot := strings.CutPrefix(f, snapshotPrefix)
		name, matches := strings.CutSuffix(name, "_"+image)
		another := slices.ContainsFunc(longer, func(other string) bool { return strings.HasSuffix(f, "_"+other) })
		if isSnapshot && matches && !another && CheckSnapshot(name) == nil {
			snapshots = append(snapshots, name)
		}
	}
	return snapshots
}
