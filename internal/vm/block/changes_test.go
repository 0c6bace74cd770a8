package block_test

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
)

// newReplica gives d a source of 1 TiB, and two connections to an identical image in a second daemon.
func (d *daemon) newReplica() (block.Mirror, block.Changes) {
	ctx, far := d.t.Context(), startDaemon(d.t)
	for name, owner := range map[string]*daemon{"source": d, "replica": far} {
		d.run("qemu-img", "create", "-f", "qcow2", name, "1T")
		d.run("qemu-io", "-f", "qcow2", "-t", "unsafe", name, "-c", "write -P 7 1000G 8M")
		file := map[string]any{"driver": "file", "filename": d.path(name), "cache": map[string]bool{"no-flush": true}}
		node := map[string]any{"driver": "qcow2", "node-name": name, "file": file, "discard": "unmap"}
		testutil.Must(d.t, owner.AddNode(ctx, node))
	}
	far.open("replica")
	var target map[string]any
	for _, name := range []string{"second", "target"} {
		server := map[string]string{"type": "unix", "path": far.path("nbd")}
		target = map[string]any{"driver": "nbd", "node-name": name, "export": "replica", "server": server}
		testutil.Must(d.t, d.AddNode(ctx, target))
	}
	return block.Mirror{ID: "job", Source: "source", Target: target},
		block.Changes{Bitmap: block.Bitmap{Node: "source", Name: "written"}, Target: "second", Socket: d.path("nbd")}
}

// connectUnnamed is like open, but leaves the node's name free for another export.
func (d *daemon) connectUnnamed(node string) *nbd.Conn {
	ctx := d.t.Context()
	conns := testutil.Value(d.Connect(ctx, d.path("nbd"), 1))(d.t)
	d.t.Cleanup(func() { block.CloseAll(conns) })
	export := map[string]any{"type": "nbd", "id": "guest", "name": "guest", "node-name": node, "writable": true}
	testutil.Must(d.t, d.conn.Execute(ctx, "block-export-add", export, nil))
	return testutil.Value(nbd.Open(ctx, conns[0], "guest"))(d.t)
}

// The guest keeps rewriting the blocks that are being copied.
func TestAReplicaCatchesUpWithABusyGuest(t *testing.T) {
	const clusters, changed = 320, 320*block.Granularity + 1<<20
	d, ctx := startDaemon(t), t.Context()
	m, changes := d.newReplica()
	m.Version = d.conn.Version()
	m.CatchUp = func(ctx context.Context) error { return d.CopyChanges(ctx, changes) }
	guest := d.connectUnnamed("source")
	testutil.Must(t, d.Apply(ctx, changes.Bitmap.Add()))
	for i := range int64(clusters) {
		testutil.Must(t, guest.Write(bytes.Repeat([]byte{1}, 4096), 2*i*block.Granularity))
	}
	testutil.Must(t, guest.WriteZeroes(1000<<30, 1<<20))

	writing, stop := context.WithCancel(ctx)
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	var copying atomic.Bool
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	writer.Go(func() {
		// Each block is written once, so that no later write repairs a stale one.
		for _, i := range random.Perm(clusters * 128) {
			err := guest.Write(bytes.Repeat([]byte{2}, 512), int64(i/128*2)*block.Granularity+int64(i%128)*512)
			if err != nil {
				t.Error(err)
			}
			if writing.Err() != nil || copying.Load() {
				return
			}
		}
	})
	var sent int64
	counting := storage.WithProgress(ctx, func(done, _ int64) {
		sent = done
		copying.Store(done > changed/2)
	})
	testutil.Must(t, d.StartMirrors(counting, m))
	stop()
	writer.Wait()
	testutil.Must(t, d.Detach(ctx, []block.Job{d.awaitJob(block.Ready)}))
	testutil.Must(t, guest.Flush())

	d.run("qemu-img", "compare", "-U", "source", "replica")
	if sent != changed {
		t.Errorf("sent %d bytes, want the %d that changed", sent, changed)
	}
}

func TestUntrackedChangesAreNotCopied(t *testing.T) {
	d := startDaemon(t)
	_, changes := d.newReplica()
	testutil.WantError(t, d.CopyChanges(t.Context(), changes), model.ErrConflict,
		"the writes to source were not tracked; retry")
}
