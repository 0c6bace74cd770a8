package block_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// newMirror adds a large, sparse source with old data, which takes QEMU a while to scan, and an empty target whose
// file is behind the blkdebug rules.
func (d *daemon) newMirror(format string, rules ...any) block.Mirror {
	d.run("qemu-img", "create", "-f", "qcow2", "source", "64G")
	d.run("qemu-img", "create", "-f", format, "target", "64G")
	old := []string{"-f", "qcow2", "-t", "unsafe", "source", "-c", "write -P 0 900M 64M"} // as a thin zvol reads
	for mib := 1024; mib < 64<<10; mib += 512 {
		old = append(old, "-c", fmt.Sprintf("write -P 7 %dM 4k", mib))
	}
	d.run("qemu-io", old...)
	file := func(name string) map[string]any {
		return map[string]any{"driver": "file", "filename": d.path(name), "cache": map[string]bool{"no-flush": true}}
	}
	under := map[string]any{"driver": "blkdebug", "node-name": "file", "image": file("target"), "discard": "unmap"}
	if len(rules) > 0 {
		under["inject-error"] = rules
	}
	target := map[string]any{"driver": format, "node-name": "target", "file": "file"}
	for _, node := range []map[string]any{
		{"driver": "qcow2", "node-name": "source", "file": file("source")},
		under,
		target,
	} {
		testutil.Must(d.t, d.AddNode(d.t.Context(), node))
	}
	return block.Mirror{
		ID: "job", Source: "source", Target: target, Version: d.conn.Version(),
	}
}

func (d *daemon) awaitJob(status string) (job block.Job) {
	d.t.Helper()
	testutil.Eventually(d.t, "the job is "+status, func() bool {
		job = testutil.Value(d.Job(d.t.Context(), "job"))(d.t)
		return job.Status == status
	})
	return job
}

func TestMirrorIncludesEarlyWritesAndStaysThin(t *testing.T) {
	for _, c := range []struct {
		name, format string
		change       func(*block.Mirror)
	}{
		{"to qcow2", "qcow2", func(*block.Mirror) {}},
		{"with a limit that holes do not count toward", "raw", func(m *block.Mirror) { m.Bandwidth = 64 << 20 }},
		{"as on QEMU 10.0.2", "qcow2", func(m *block.Mirror) { m.Version = qmp.Version{Major: 10, Micro: 2} }},
	} {
		t.Run(c.name, func(t *testing.T) {
			d, ctx := startDaemon(t), t.Context()
			m := d.newMirror(c.format)
			c.change(&m)
			guest := d.open("source")
			writing, stop := context.WithCancel(ctx)
			var writer sync.WaitGroup
			var clusters atomic.Int64
			const most = 8000
			defer writer.Wait()
			defer stop()
			writer.Go(func() {
				for ; writing.Err() == nil && clusters.Load() < most; clusters.Add(1) {
					err := guest.Write(bytes.Repeat([]byte{1}, 4096), clusters.Load()*block.Granularity)
					if err != nil {
						t.Error(err)
						return
					}
				}
			})
			testutil.Must(t, d.StartMirrors(ctx, m))
			testutil.Eventually(t, "the guest has written during the copy", func() bool {
				return testutil.Value(d.Job(ctx, m.ID))(t).Done > 0 && clusters.Load() > 10
			})
			stop()
			writer.Wait()
			testutil.Must(t, d.Detach(ctx, []block.Job{d.awaitJob(block.Ready)}))
			testutil.Must(t, guest.Flush())

			d.run("qemu-img", "compare", "-U", "-f", "qcow2", "-F", c.format, "source", "target")
			var st syscall.Stat_t
			testutil.Must(t, syscall.Stat(d.path("target"), &st))
			// Besides the guest's writes: 8 MiB of old data, the first buffer, and metadata.
			if used, limit := st.Blocks*512, clusters.Load()*block.Granularity+40<<20; used > limit {
				t.Errorf("the target uses %d bytes, want at most %d", used, limit)
			}
		})
	}
}

func TestAMirrorReportsATargetThatFailsAtOnce(t *testing.T) {
	d, ctx := startDaemon(t), t.Context()
	m := d.newMirror("raw", map[string]any{"event": "none", "iotype": "write-zeroes", "errno": int(syscall.ENOSPC)})
	err := d.StartMirrors(ctx, m)
	if err == nil {
		err = errors.New(d.awaitJob(block.Concluded).Error)
	}
	if !strings.Contains(err.Error(), "No space left") {
		t.Errorf("got %v", err)
	}
}

// hookedExecutor calls before ahead of each command, and does not send the command after an error.
type hookedExecutor struct {
	block.Executor
	before func(command string, args any) error
}

func (h hookedExecutor) Execute(ctx context.Context, command string, args, out any) error {
	if err := h.before(command, args); err != nil {
		return err
	}
	return h.Executor.Execute(ctx, command, args, out)
}

func TestNoMirrorStartsOnAVersionThatCanLoseItsFirstWrites(t *testing.T) {
	for _, v := range []qmp.Version{{Major: 7, Minor: 2}, {Major: 9, Minor: 2}, {Major: 10, Minor: 1}} {
		err := block.Of(nil).StartMirrors(t.Context(), block.Mirror{Version: v})
		testutil.WantErrorWith(t, err, model.ErrInvalid, "still runs on QEMU "+v.String())
	}
}

func TestInterruptedMirrorStartCanBeCleanedUp(t *testing.T) {
	d, ctx := startDaemon(t), t.Context()
	m := d.newMirror("raw")
	for _, command := range []string{"blockdev-mirror", "job-pause", "block-job-set-speed", "job-resume"} {
		exiting := hookedExecutor{d.conn, func(next string, _ any) error {
			if next == command {
				return qmp.ErrClosed
			}
			return nil
		}}
		if err := block.Of(exiting).StartMirrors(ctx, m); !errors.Is(err, qmp.ErrClosed) {
			t.Fatalf("before %s: %v", command, err)
		}
		testutil.Must(t, d.Drop(ctx, m.ID))
	}
	testutil.Must(t, d.RemoveNode(ctx, "target"))
	if _, err := d.Size(ctx, "target"); err == nil {
		t.Error("the target is still in use")
	}
}

func TestNoMirrorRunsWhileAnotherOneStarts(t *testing.T) {
	d, ctx := startDaemon(t), t.Context()
	first := d.newMirror("raw")
	second := first
	second.ID, second.Source = "second", "source2"
	second.Target = map[string]any{"driver": "null-co", "node-name": "target2"}
	testutil.Must(t, d.AddNode(ctx, map[string]any{"driver": "null-co", "node-name": second.Source}))
	testutil.Must(t, d.AddNode(ctx, second.Target))
	testutil.Must(t, block.Of(hookedExecutor{d.conn, func(command string, _ any) error {
		job, err := d.Job(ctx, first.ID)
		if strings.HasPrefix(command, "blockdev-") && job.Status != "" && job.Status != "paused" {
			return fmt.Errorf("%s while the first job is %s", command, job.Status)
		}
		return err
	}}).StartMirrors(ctx, first, second))
	d.awaitJob(block.Ready)
}
