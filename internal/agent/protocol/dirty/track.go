package dirty

import (
	"context"
	"crypto/rand"
	"net/url"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/vm/block"
)

const (
	// pendingBitmap records the writes since the instant of a [View] whose backup is not stored yet.
	pendingBitmap = "sauh-pending"
	// trackPrefix begins the name of a backup's bitmap.
	trackPrefix = "sauh-backup"
	// maxTracks bounds a disk's bitmaps for backups, since nothing else removes that of a deleted storage. Each takes
	// 2 MiB per TiB.
	maxTracks = 4
)

// trackBitmap records the writes to a disk since its last stored backup on one track. A track is a series of
// incremental backups, named after their storage.
type trackBitmap struct {
	track string // as escapeTrack returns it
	size  string // of the disk at that backup
	mark  string
}

// name returns the bitmap's name in QEMU. It has no dot, because [Disk.Marks] would take it for a replication bitmap.
func (b trackBitmap) name() string {
	return strings.Join([]string{trackPrefix, b.track, b.size, b.mark}, ":")
}

func escapeTrack(track string) string { return strings.ReplaceAll(url.QueryEscape(track), ".", "%2E") }

func parseTrack(name string) (trackBitmap, bool) {
	f := strings.Split(name, ":")
	if len(f) != 4 || f[0] != trackPrefix {
		return trackBitmap{}, false
	}
	return trackBitmap{f[1], f[2], f[3]}, true
}

func (v *View) tracks(d Disk) bool { return v.track != "" && !d.Shared }

// beginTracking adds the bitmaps for the next backup.
func (v *View) beginTracking(ctx context.Context) error {
	var actions []block.Action
	for i, d := range v.disks {
		if v.tracks(d) {
			v.Exports[i].Mark = rand.Text()
			actions = append(actions, d.bitmap(pendingBitmap).Add())
		}
	}
	if len(actions) == 0 {
		return nil
	}
	return v.disks[0].block().Transaction(ctx, actions...)
}

// base returns the bitmap that has all writes since the track's last stored backup. Bitmaps are not persistent and
// belong to the block node, so none survives a restart, a migration, a rollback, or a moved or replaced disk.
func (v *View) base(d Disk, state block.Node) (trackBitmap, bool) {
	for _, have := range state.Bitmaps {
		if b, ok := parseTrack(have.Name); ok && v.tracks(d) && b.track == escapeTrack(v.track) {
			return b, have.UpToDate() && b.size == strconv.FormatInt(state.Image.Size, 10)
		}
	}
	return trackBitmap{}, false
}

// commit replaces the track's bitmaps with the pending ones.
func (v *View) commit(ctx context.Context) error {
	for i, d := range v.disks {
		if !v.tracks(d) {
			continue
		}
		state, err := d.inspect(ctx)
		if err != nil {
			return err
		}
		next := trackBitmap{escapeTrack(v.track), strconv.FormatInt(v.Exports[i].Size, 10), v.Exports[i].Mark}
		actions, kept := d.bitmap(pendingBitmap).CopyTo(next.name(), true), 1
		for _, have := range state.Bitmaps { // QEMU lists the newest first
			switch b, ok := parseTrack(have.Name); {
			case !ok:
			case b.track == next.track || kept == maxTracks:
				actions = append(actions, d.bitmap(have.Name).Remove())
			default:
				kept++
			}
		}
		if err := d.block().Transaction(ctx, actions...); err != nil {
			return err
		}
	}
	return nil
}
