package pveconf

import (
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

func parsed(t *testing.T, text string) *Guest {
	t.Helper()
	g, err := ParseGuest([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func wantText(t *testing.T, g *Guest, want string) {
	t.Helper()
	if diff := cmp.Diff(want, string(g.Bytes())); diff != "" {
		t.Errorf("the file (-want +got):\n%s", diff)
	}
	if again := parsed(t, string(g.Bytes())); string(again.Bytes()) != want {
		t.Errorf("read again it is\n%s", again.Bytes())
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var modTime = time.Unix(1767323045, 0)

func TestSnapshotSectionMatchesProxmoxVEFormat(t *testing.T) {
	g := parsed(t, "#the shop\nmemory: 512\nlock: snapshot\ncores: 2\nunused0: nas:100/vm-100-disk-1.raw\nvirtio0: "+
		"nas:100/vm-100-disk-0.qcow2,size=1G\n")
	mustSucceed(t, g.AddSnapshot("one", modTime, "before the\nupgrade"))
	wantText(t, g, `#the shop
memory: 512
lock: snapshot
cores: 2
unused0: nas:100/vm-100-disk-1.raw
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G

[one]
#before the
#upgrade
cores: 2
memory: 512
snapstate: prepare
snaptime: 1767323045
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G
`)
	mustSucceed(t, g.CommitSnapshot("one"))
	g.Delete("lock")
	g.Delete("unused0")
	mustSucceed(t, g.AddSnapshot("earlier", modTime, ""))
	mustSucceed(t, g.CommitSnapshot("earlier"))
	wantText(t, g, `#the shop
memory: 512
cores: 2
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G
parent: earlier

[earlier]
cores: 2
memory: 512
parent: one
snaptime: 1767323045
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G

[one]
#before the
#upgrade
cores: 2
memory: 512
snaptime: 1767323045
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G
`)
}

func TestDeletingSnapshotReparentsItsChildren(t *testing.T) {
	g := parsed(t, "memory: 64\nparent: three\n\n[PENDING]\ncores: 2\n\n[one]\nmemory: 64\n\n[three]\nmemory: 64\n"+
		"parent: two\n\n[two]\nmemory: 64\nparent: one\n")
	mustSucceed(t, g.RemoveSnapshot("two"))
	mustSucceed(t, g.RemoveSnapshot("two"))
	wantText(t, g,
		"memory: 64\nparent: three\n\n[PENDING]\ncores: 2\n\n[one]\nmemory: 64\n\n[three]\nmemory: 64\nparent: one\n")
	mustSucceed(t, g.RemoveSnapshot("one"))
	mustSucceed(t, g.RemoveSnapshot("three"))
	wantText(t, g, "memory: 64\n\n[PENDING]\ncores: 2\n")
}

func TestRollbackKeepsLaterDisks(t *testing.T) {
	g := parsed(t, `#now
cores: 4
lock: rollback
memory: 512
unused0: nas:100/vm-100-disk-2.raw
unused1: nas:100/vm-100-disk-3.raw
scsi0: nas:iso/debian.iso,media=cdrom
virtio0: nas:100/vm-100-disk-0.qcow2,size=2G
virtio1: nas:100/vm-100-disk-1.qcow2,size=1G

[PENDING]
cores: 8
virtio3: nas:100/vm-100-disk-4.raw,size=1G

[one]
#then
memory: 64
runningmachine: pc-i440fx-10.0
snaptime: 1767323045
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G
virtio2: nas:100/vm-100-disk-3.raw,size=1G
vmstate: nas:100/vm-100-state-one.raw
`)
	mustSucceed(t, g.Rollback("one"))
	wantText(t, g, `#now
memory: 64
parent: one
unused0: nas:100/vm-100-disk-2.raw
unused1: nas:100/vm-100-disk-1.qcow2
unused2: nas:100/vm-100-disk-4.raw
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G
virtio2: nas:100/vm-100-disk-3.raw,size=1G

[one]
#then
memory: 64
runningmachine: pc-i440fx-10.0
snaptime: 1767323045
virtio0: nas:100/vm-100-disk-0.qcow2,size=1G
virtio2: nas:100/vm-100-disk-3.raw,size=1G
vmstate: nas:100/vm-100-state-one.raw
`)
}

func TestInvalidSnapshotNames(t *testing.T) {
	g := parsed(t, "memory: 64\n\n[one]\nmemory: 64\n")
	for _, name := range []string{
		"", "a", "1a", "a b", "a/b", "pending", "current", "a23456789012345678901234567890123456789012",
	} {
		if err := g.AddSnapshot(name, modTime, ""); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%q: %v", name, err)
		}
	}
	if err := g.AddSnapshot("One", modTime, ""); !errors.Is(err, model.ErrExists) {
		t.Errorf("a name that only differs in its case: %v", err)
	}
	if err := g.Rollback("two"); !errors.Is(err, model.ErrNotFound) || err.Error() != "snapshot 'two' does not exist" {
		t.Error(err)
	}
}

func TestSameVolumeIgnoresBasePrefix(t *testing.T) {
	for _, c := range []struct {
		a, b string
		same bool
	}{
		{"tank:base-100-disk-0/vm-101-disk-0", "tank:vm-101-disk-0", true},
		{"nas:100/base-100-disk-0.qcow2/101/vm-101-disk-0.qcow2", "nas:101/vm-101-disk-0.qcow2", true},
		{"tank:base-100-disk-0", "tank:base-100-disk-0", true},
		{"tank:base-100-disk-0/vm-101-disk-0", "fast:vm-101-disk-0", false},
		{"tank:base-100-disk-0/vm-101-disk-0", "tank:base-100-disk-0", false},
		{"nas:iso/a.iso", "nas:import/a.iso", false},
	} {
		if got := SameVolume(c.a, c.b); got != c.same {
			t.Errorf("%s and %s: %v", c.a, c.b, got)
		}
	}
	g, err := ParseGuest([]byte("scsi0: tank:base-100-disk-0/vm-101-disk-0,size=4G\n"))
	if err != nil || !g.References("tank:vm-101-disk-0") {
		t.Errorf("the guest does not name its clone: %v", err)
	}
}
