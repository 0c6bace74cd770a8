package rbd_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/storage/rbd"
)

func TestAPoolPassesItsProbeWhereItsUserCanWriteToIt(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	for range 2 { // the first probe creates the image
		began := time.Now()
		if err := rbd.Probe(t.Context(), open(t, cfg).Place()); err != nil {
			t.Fatal(err)
		}
		t.Logf("%v", time.Since(began))
	}
	if all, err := open(t, cfg).List(t.Context()); err != nil || len(all) != 0 {
		t.Errorf("the storage has %v, %v", all, err)
	}
	for name, change := range map[string]func(*rbd.Config){
		"no such pool":      func(c *rbd.Config) { c.Pool = "none" },
		"no such namespace": func(c *rbd.Config) { c.Namespace = "none" },
		"no such user":      func(c *rbd.Config) { c.User = "nobody" },
	} {
		bad := cfg
		change(&bad)
		if err := rbd.Probe(t.Context(), open(t, bad).Place()); !errors.Is(err, health.ErrNotProbed) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestProbeOfUnresponsiveClusterTimesOut(t *testing.T) {
	d := unresponsiveDriver(t)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if err := rbd.Probe(ctx, d.Place()); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}
