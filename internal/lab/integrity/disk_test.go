package integrity

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func prepare(t *testing.T, guest http.Handler) *Disk {
	t.Helper()
	server := httptest.NewServer(guest)
	t.Cleanup(server.Close)
	d, err := Prepare(t.Context(), Config{
		Target: server.Listener.Addr().String(), Device: filepath.Join(t.TempDir(), FileName),
		Offset: 1 << 20, Size: 16 << 20, OldClusters: 8, Seed: testutil.Seed(t),
	})
	must(t, err)
	return d
}

func TestWorkloadDistinguishesADiskFromItsSnapshot(t *testing.T) {
	server := &Server{Boot: "1"}
	d := prepare(t, server)
	expect := func(want Expectation, ok bool) {
		t.Helper()
		if report, err := d.Verify(t.Context(), want); err != nil || report.OK() != ok {
			t.Fatalf("got %v, %v; want OK = %t", report, err, ok)
		}
	}
	for range 2 { // the second round continues from the rollback
		w := d.Start(t.Context(), Load{Writers: 4, NewClusters: 20})
		must(t, w.Wait(t.Context(), 200))
		from := time.Now()
		server.mu.Lock()
		snapshot, err := os.ReadFile(d.config.Device)
		server.mu.Unlock()
		server.fence(nil) // breaks the writers' connections
		to := time.Now()
		must(t, err)
		must(t, w.Wait(t.Context(), 200))
		h := w.Stop()
		expect(h.Latest(), true)
		expect(h.Instant(from, to), false)
		must(t, os.WriteFile(d.config.Device, snapshot, 0o600))
		expect(h.Latest(), false)
		expect(h.Instant(from, to), true)
	}
	if got := d.UsedBytes() / ClusterSize; got <= 8 || got > 8+2*20 {
		t.Errorf("used %d clusters, want 8 old ones and up to 40 new ones", got)
	}
}

func TestPrepareRefusesBadRegions(t *testing.T) {
	used := prepare(t, &Server{Boot: "1"}).config
	for want, change := range map[string]func(*Config){
		"not blank":           func(*Config) {},
		"multiples of 64 KiB": func(c *Config) { c.Size++ },
		"use /dev/vdX":        func(c *Config) { c.Device += ".other" },
	} {
		c := used
		change(&c)
		if _, err := Prepare(t.Context(), c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	used.Wipe = true
	_, err := Prepare(t.Context(), used)
	must(t, err)
}

func TestChangedBytesCountsEachClusterOnce(t *testing.T) {
	h := &History{operations: []*operation{
		{Block: 0, Count: 1},
		{Block: clusterBlocks - 1, Count: 2},
		{Verb: verbFlush, Block: 9 * clusterBlocks},
	}}
	if got := h.ChangedBytes(); got != 2*ClusterSize {
		t.Errorf("got %d bytes, want two clusters", got)
	}
}
