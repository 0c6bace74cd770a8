//go:build vm

package zvol

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/zfs"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/test/vm/nested"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// driver returns a node's storage on that pool. It is named "store" on both nodes.
func driver(t *testing.T, pool string) *zfs.Driver {
	t.Helper()
	d, err := zfs.New(zfs.Config{Name: "store", Pool: pool, Sparse: true})
	must(t, err)
	return d
}

// otherNode returns the storage of a second node, with its own pool.
func otherNode(t *testing.T) *zfs.Driver {
	t.Helper()
	const disk = "/tmp/far"
	must(t, os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 1<<30))
	if out, err := exec.CommandContext(t.Context(), "zpool", "create", "-f", "-m", "none", "far",
		disk).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return driver(t, "far")
}

func file(t *testing.T, d storage.Driver, volid string) (path string) {
	t.Helper()
	image, err := d.Attach(t.Context(), volid)
	must(t, err)
	return image.Path
}

// replicate advances the other node's replica from one snapshot to the next.
func replicate(t *testing.T, source, target *zfs.Driver, volid, from, to string) {
	t.Helper()
	var wire bytes.Buffer
	must(t, source.Snapshot(t.Context(), volid, to), source.SendSince(t.Context(), volid, from, to, &wire))
	t.Logf("%d bytes since %q", wire.Len(), from)
	must(t, target.ReceiveInto(t.Context(), volid, &wire))
}

// grow enlarges a running guest's disk, as the agent does.
func grow(t *testing.T, d *zfs.Driver, volid string, g *nested.Guest, size int64) {
	t.Helper()
	must(t, d.Resize(t.Context(), volid, size, true))
	node := g.Spec().Disks[0].Node()
	must(t, g.Execute(t.Context(), "block_resize", map[string]any{"node-name": node, "size": size}, nil))
	var nodes []struct {
		Name  string `json:"node-name"`
		Image struct {
			Size int64 `json:"virtual-size"`
		} `json:"image"`
	}
	must(t, g.Execute(t.Context(), "query-named-block-nodes", nil, &nodes))
	for _, n := range nodes {
		if n.Name == node && n.Image.Size != size {
			t.Errorf("the guest sees %d bytes, want %d", n.Image.Size, size)
		}
	}
}

func listed(t *testing.T, d storage.Driver, volid string) storage.Volume {
	t.Helper()
	all, err := d.List(t.Context())
	must(t, err)
	for _, v := range all {
		if v.ID == volid {
			return v
		}
	}
	t.Fatalf("%s is not in %v", volid, all)
	return storage.Volume{}
}

func TestAGuestRunsFromZvols(t *testing.T) {
	source, target, ctx := driver(t, "tank"), otherNode(t), t.Context()
	v, err := source.Import(ctx, storage.Allocation{VMID: 100}, nested.Image(t))
	must(t, err)
	g := nested.Start(t, file(t, source, v.ID))
	t.Logf("the guest writes after %v", g.More(t, 1))
	g.More(t, 100)
	replicate(t, source, target, v.ID, "", "one")
	g.More(t, 100)
	before := g.Acknowledged()
	replicate(t, source, target, v.ID, "one", "two")
	grow(t, source, v.ID, g, nested.DiskSize+32*units.MiB)
	g.More(t, 100)
	if err := source.Rollback(ctx, v.ID, "two"); err == nil {
		t.Error("the disk of a running guest was rolled back")
	}
	g.Stop(t)
	nested.MustHave(t, file(t, source, v.ID), g.Acknowledged())

	if _, err := nested.TryStart(t, file(t, target, v.ID)); err == nil || !strings.Contains(err.Error(), "read-only") {
		t.Errorf("a guest on a replica: %v", err)
	}
	must(t, target.Promote(ctx, v.ID))
	nested.MustHave(t, file(t, target, v.ID), before)

	must(t, source.Rollback(ctx, v.ID, "two"))
	nested.MustHave(t, file(t, source, v.ID), before)
	if size := listed(t, source, v.ID).Size; size != nested.DiskSize {
		t.Errorf("the snapshot's disk had %d bytes, and %d after the rollback", nested.DiskSize, size)
	}
	g = nested.Start(t, file(t, source, v.ID))
	g.More(t, 100)
	g.Stop(t)
	nested.MustHave(t, file(t, source, v.ID), max(before, g.Acknowledged()))
}

func TestADiskMovesToAnotherZvolWhileItsGuestWrites(t *testing.T) {
	for _, compression := range []string{"off", "on"} {
		t.Run("compression="+compression, func(t *testing.T) {
			must(t, exec.CommandContext(t.Context(), "zfs", "set", "compression="+compression, "tank").Run())
			used := moveToZvol(t)
			t.Logf("the target uses %d of %d MiB", used>>20, nested.DiskSize>>20)
			// the driver's space check relies on this
			if thin := used < nested.DiskSize/2; thin != (compression == "on") {
				t.Errorf("thin is %v", thin)
			}
		})
	}
}

// moveToZvol returns the bytes that the target uses after a live move.
func moveToZvol(t *testing.T) int64 {
	d, ctx := driver(t, "tank"), t.Context()
	from, err := d.Import(ctx, storage.Allocation{VMID: 100}, nested.Image(t))
	must(t, err)
	to, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Size: from.Size})
	must(t, err)
	g := nested.Start(t, file(t, d, from.ID))
	g.More(t, 100)
	must(t, g.BeginMove(ctx, g.Spec().Disks[0].WithImage(to.ID, file(t, d, to.ID), to.Format, d.Features())))
	for job := (block.Job{}); job.Status != "ready"; <-time.After(100 * time.Millisecond) {
		job, err = g.MoveJob(ctx)
		must(t, err)
		if job.Error != "" {
			t.Fatal(job.Error)
		}
	}
	g.More(t, 100)
	must(t, g.HoldMove(ctx))
	_, err = g.EndMove(ctx)
	must(t, err)
	must(t, d.Delete(ctx, from.ID)) // it is no longer open
	g.More(t, 100)
	g.Stop(t)
	nested.MustHave(t, file(t, d, to.ID), g.Acknowledged())
	must(t, exec.CommandContext(ctx, "zpool", "sync", "tank").Run())
	return listed(t, d, to.ID).Used
}

// Creating or destroying a pool holds a global lock, and creating a volume holds it briefly. The first open of a zvol
// fails if OpenZFS does not get that lock in time. The limit is one second; the test lowers it so that the open nearly
// always fails.
func TestGuestStartsWhilePoolsAreCreatedAndDestroyed(t *testing.T) {
	d := driver(t, "tank")
	v, err := d.Import(t.Context(), storage.Allocation{VMID: 100}, nested.Image(t))
	must(t, err, os.WriteFile("/sys/module/zfs/parameters/zvol_open_timeout_ms", []byte("1"), 0))
	path := file(t, d, v.ID)
	for range 12 {
		others := exec.CommandContext(t.Context(), "sh", "-c",
			"truncate -s 100M /tmp/p$$; while :; do zpool create -f -m none p$$ /tmp/p$$; zpool destroy p$$; done")
		must(t, others.Start())
		defer func() { _, _ = others.Process.Kill(), others.Wait() }()
	}
	for refused := 0; refused < 10; <-time.After(10 * time.Millisecond) {
		if f, err := os.Open(path); err == nil {
			f.Close()
		} else if refused++; !strings.Contains(err.Error(), "errno 512") {
			t.Fatal(err)
		}
	}
	for range 3 {
		g := nested.Start(t, path)
		if !g.Spec().Disks[0].Direct {
			t.Error("the guest was given the page cache")
		}
		g.Stop(t)
	}
}
