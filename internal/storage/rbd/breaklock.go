package rbd

import (
	"context"
	"net/netip"
	"slices"
	"strings"
)

// BreakLock implements storage.ClientTracker: Ceph blocklists the holder of an exclusive lock that is removed. The next
// writer would break the lock too, but only when the holder's watch has timed out.
func (d *Driver) BreakLock(ctx context.Context, volid string, fenced func() []string) error {
	disk, err := d.imageName(volid)
	if err != nil {
		return err
	}
	spec := d.image(disk, "").spec()
	var locks []struct{ ID, Locker, Address string }
	if err := d.query(ctx, volid, &locks, "lock", "ls", spec); err != nil {
		return err
	}
	for _, l := range locks {
		client, _, _ := strings.Cut(l.Address, "/")
		at, err := netip.ParseAddrPort(client)
		if err != nil || !strings.HasPrefix(l.ID, "auto ") || !slices.Contains(fenced(), at.Addr().String()) {
			continue
		}
		if _, err := d.rbd(ctx, "lock", "rm", spec, l.ID, l.Locker); err != nil && !hasCode(err, enoent) {
			return d.volumeError(volid, err)
		}
	}
	return nil
}
