//go:build lab

package labtest

import (
	"fmt"
	"testing"
	"time"
)

// smallStorage gives n1 a file system of that many MiB as the storage "small".
func (r *testLab) smallStorage(mib int) (dir string) {
	r.t.Helper()
	dir = "/srv/small"
	r.Shell("n1", fmt.Sprintf("mkdir -p %s && mount -t tmpfs -o size=%dm small %s", dir, mib, dir))
	r.Must("n1", "storage add dir small --path "+dir+" --nodes n1")
	return dir
}

// state returns QEMU's run state of the guest.
func (g *guest) state() string {
	row, err := g.Find()
	if err != nil {
		return err.Error()
	}
	return row.QMPStatus
}

// Only the guest whose write hit ENOSPC pauses. It resumes automatically when there is free space.
func TestAGuestWaitsWhileItsStorageIsFull(t *testing.T) {
	r := open(t)
	dir := r.smallStorage(256)
	other, g := r.Guest(100).On("n1"), r.Guest(149).On("n1")
	boot := g.MustRespond(waitTimeout).BootID
	r.Must("n1", "vm disk move 149 virtio0 --delete --storage small")
	l, untouched := g.StartWriteVerifier(), other.StartWriteVerifier()
	r.Shell("n1", "dd if=/dev/zero of="+dir+"/rest bs=64k 2>/dev/null || true")
	full := time.Now()
	r.Eventually("the guest is paused", waitTimeout, func() error {
		if s := g.state(); s != "io-error" {
			return fmt.Errorf("it is %s", s)
		}
		return nil
	})
	t.Logf("the guest paused %v after the storage was full", time.Since(full).Round(time.Millisecond))
	r.Refused("n2", "vm suspend 149", "paused by a disk I/O error")
	acknowledged := l.Acknowledged()
	r.Throughout(7*time.Second, "the guest is paused", func() error {
		if now := l.Acknowledged(); now > acknowledged+1 { // one acknowledgement may have been in flight
			return fmt.Errorf("it has acknowledged %d more records", now-acknowledged)
		}
		return nil
	})
	untouched.MustProgress(waitTimeout)
	r.Shell("n1", "rm "+dir+"/rest")
	freedAt := time.Now()
	l.MustProgress(waitTimeout)
	r.Record("guest resumed", time.Since(freedAt))
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest rebooted")
	}
	l.MustBeIntact()
	r.Record("guest stall", longestStall(untouched.MustBeIntact()))
}
