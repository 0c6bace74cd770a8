//go:build room

package labtest

import (
	"fmt"
	"testing"
	"time"
)

// smallStorage gives n1 a file system of that many MiB as the storage "small".
func (r *room) smallStorage(mib int) (dir string) {
	r.t.Helper()
	dir = "/srv/small"
	r.Shell("n1", fmt.Sprintf("mkdir -p %s && mount -t tmpfs -o size=%dm small %s", dir, mib, dir))
	r.Must("n1", "storage add dir small --path "+dir+" --nodes n1")
	return dir
}

// state is what QEMU says of the guest.
func (g *guest) state() string {
	row, err := g.Find()
	if err != nil {
		return err.Error()
	}
	return row.QMPStatus
}

// The guest whose write found no room stands still, alone, and goes on by itself when there is some.
func TestAGuestWaitsWhileItsStorageIsFull(t *testing.T) {
	r := open(t)
	dir := r.smallStorage(256)
	other, g := r.Guest(100).On("n1"), r.Guest(149).On("n1")
	boot := g.MustAnswer(patience).BootID
	r.Must("n1", "vm disk move 149 virtio0 --delete --storage small")
	l, untouched := g.Ledger(), other.Ledger()
	r.Shell("n1", "dd if=/dev/zero of="+dir+"/rest bs=64k 2>/dev/null || true")
	full := time.Now()
	r.Eventually("the guest stands still", patience, func() error {
		if s := g.state(); s != "io-error" {
			return fmt.Errorf("it is %s", s)
		}
		return nil
	})
	t.Logf("it stands still %v after the storage was full", time.Since(full).Round(time.Millisecond))
	r.Refused("n2", "vm suspend 149", "paused by a disk I/O error")
	acknowledged := l.Acknowledged()
	r.Throughout(7*time.Second, "the guest stands still", func() error {
		if now := l.Acknowledged(); now > acknowledged+1 { // one acknowledgement may have been on its way
			return fmt.Errorf("it has acknowledged %d records more", now-acknowledged)
		}
		return nil
	})
	untouched.MustGoOn(patience)
	r.Shell("n1", "rm "+dir+"/rest")
	room := time.Now()
	l.MustGoOn(patience)
	r.Record("guest resumed", time.Since(room))
	if now := g.MustAnswer(patience).BootID; now != boot {
		t.Error("the guest booted again")
	}
	l.MustBeWhole()
	r.Record("guest stall", stallOf(untouched.MustBeWhole()))
}
