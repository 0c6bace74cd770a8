package block_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// A mirror may skip unallocated clusters only if they are zeroes on both sides, and QEMU records writes during its
// scan.
func TestAMirrorSkipsHolesOnlyIfThatIsSafe(t *testing.T) {
	for name, c := range map[string]struct {
		prepare    [][]string
		old, skips bool
	}{
		"a sparse image":     {skips: true},
		"an old process":     {old: true},
		"a target with data": {prepare: [][]string{{"qemu-io", "target", "-c", "write -P 9 20G 4k"}}},
		"a linked clone": {prepare: [][]string{
			{"qemu-img", "create", "-f", "qcow2", "base", "32G"},
			{"qemu-io", "base", "-c", "write -P 9 20G 4k"},
			{"qemu-img", "rebase", "-u", "-b", "base", "-F", "qcow2", "source"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			d, ctx := startDaemon(t), t.Context()
			for _, argv := range append([][]string{
				{"qemu-img", "create", "-f", "qcow2", "source", "32G"},
				{"qemu-img", "create", "-f", "qcow2", "target", "32G"},
				{"qemu-io", "source", "-c", "write -P 7 30G 1M"},
			}, c.prepare...) {
				d.run(argv[0], argv[1:]...)
			}
			for _, name := range []string{"source", "target"} {
				file := map[string]any{
					"driver": "file", "filename": d.path(name), "cache": map[string]bool{"no-flush": true},
				}
				file["node-name"] = name + "-file"
				testutil.Must(t, d.AddNode(ctx, file))
				testutil.Must(t,
					d.AddNode(ctx, map[string]any{"driver": "qcow2", "node-name": name, "file": name + "-file"}))
			}
			skipped := false
			m := block.Mirror{
				ID: "job", Source: "source", Version: d.conn.Version(),
				Target: map[string]any{"driver": "qcow2", "node-name": "target", "file": "target-file"},
			}
			if c.old {
				m.Version = qmp.Version{Major: 10, Micro: 2}
			}
			guest := d.open("source")
			writing, stop := context.WithCancel(ctx)
			var writer sync.WaitGroup
			defer writer.Wait()
			defer stop()
			writer.Go(func() {
				for i := int64(0); writing.Err() == nil && i < 4000; i++ {
					err := guest.Write(bytes.Repeat([]byte{1}, 4096), i*block.Granularity)
					if err != nil {
						t.Error(err)
						return
					}
				}
			})
			watched := block.Of(hookedExecutor{d.conn, func(command string, args any) error {
				if text := fmt.Sprint(args); command == "blockdev-mirror" && strings.Contains(text, "target:target") &&
					strings.Contains(text, "sync:top") {
					if skipped = true; !c.skips {
						t.Errorf("unsafe mirror: %s", text)
					}
				}
				return nil
			}})
			testutil.Must(t, watched.StartMirrors(ctx, m))
			stop()
			writer.Wait()
			job := d.awaitJob(block.Ready)
			testutil.Must(t, d.Detach(ctx, []block.Job{job}))
			testutil.Must(t, guest.Flush())
			d.run("qemu-img", "compare", "-U", "source", "target")
			// An overloaded machine scans too slowly, so only the benchmark demands that holes are skipped.
			t.Logf("skipped holes: %v; copied %d MiB", skipped, job.Done>>20)
		})
	}
}
