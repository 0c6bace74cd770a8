package zfs

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestWritablePoolPassesProbe(t *testing.T) {
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	if err := Probe(t.Context(), d.Place()); err != nil {
		t.Error(err)
	}
	if err := Probe(t.Context(), Scheme+"none"); err == nil || !strings.Contains(err.Error(), "no such pool") {
		t.Errorf("a missing pool: %v", err)
	}
}

func TestHungPoolFailsProbe(t *testing.T) {
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	must(t, zfsFuse.Signal(syscall.SIGSTOP))
	defer func() { _ = zfsFuse.Signal(syscall.SIGCONT) }()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := Probe(ctx, d.Place()); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a hung daemon: %v", err)
	}
}

func TestOnlyOnlineAndDegradedPoolsAreHealthy(t *testing.T) {
	for state, wantHealthy := range map[string]bool{
		"ONLINE": true, "DEGRADED": true, "FAULTED": false, "UNAVAIL": false, "SUSPENDED": false, "": false,
	} {
		if err := checkPoolState("tank", state); (err == nil) != wantHealthy {
			t.Errorf("%q: %v", state, err)
		}
	}
}
