package testbed

import (
	"context"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
)

func TestCheckDistinguishesLossCorruptionAndAnUnreadableDisk(t *testing.T) {
	for _, damage := range []string{"none", "earlier instant", "two instants", "unreadable"} {
		t.Run(damage, func(t *testing.T) {
			t.Parallel()
			ctx, file := t.Context(), filepath.Join(t.TempDir(), integrity.FileName)
			server := httptest.NewServer(&integrity.Server{Boot: "1"})
			defer server.Close()
			b := &Testbed{Recorder: NewRecorder(journal.Host{}, t.Logf), backgroundCtx: ctx}
			g := &Guest{spec: GuestSpec{Integrity: true}}
			testutil.Must(t, g.integrity.prepare(ctx, integrity.Config{
				Target: server.Listener.Addr().String(), Device: file, Size: 16 << 20, OldClusters: 8, Seed: 1,
			}, new(Cluster).dial))
			old := testutil.Value(os.ReadFile(file))(t)
			testutil.Must(t, b.RunIntegrityWorkload(ctx, g))
			// ends pending writes
			testutil.Value(g.integrity.disk.VerifyCopy(ctx, file, g.integrity.writers.Stop().Latest()))(t)
			switch damage {
			case "two instants":
				copy(old[:1<<20], testutil.Value(os.ReadFile(file))(t))
				fallthrough
			case "earlier instant":
				testutil.Must(t, os.WriteFile(file, old, 0o600))
			case "unreadable":
				server.Close()
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, 300*time.Millisecond)
				defer cancel()
			}
			c, err := b.CheckIntegrity(ctx, g, damage)
			if !map[string]bool{
				"none":            err == nil && c.Acknowledged > 0 && c.Lost+c.Corrupt == 0,
				"earlier instant": err == nil && c.Lost > 0 && c.Lost <= c.Acknowledged && c.Corrupt == 0,
				"two instants":    err == nil && c.Corrupt > 0,
				"unreadable":      err != nil && c.Err != "",
			}[damage] {
				t.Errorf("got %+v, %v", c, err)
			}
		})
	}
}

func TestTheUsersStorageGetsASmallDiskAndOnlyIfItHasSpace(t *testing.T) {
	v := volume{id: "nas", Name: "nas", Type: "dir", freeBytes: 4 << 30}
	params := map[string]string{}
	new(Testbed).addIntegrityDisk(&Guest{volume: v}, params)
	if got := params["scsi0"]; got != "nas:1,discard=on,iothread=1" {
		t.Errorf("the disk is %s", got)
	}
	c, spec := &Cluster{volumes: []volume{v}}, result.Spec{
		Kind: result.Migration, Storage: "nas", Load: result.ParallelWrites,
	}
	testutil.Must(t, c.Check(spec))
	c.volumes[0].freeBytes--
	if err := c.Check(spec); err == nil || !strings.Contains(err.Error(), "less than 4 GiB free") {
		t.Errorf("got %v", err)
	}
}
