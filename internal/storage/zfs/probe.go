package zfs

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Scheme begins the places that [Probe] takes.
const Scheme = "zfs:"

// probeLimit ends a question to which ZFS has no answer, where its kernel lets it. Package health counts a storage as lost by its own times.
const probeLimit = 20 * time.Second

// Place implements storage.Probed.
func (d *Driver) Place() string {
	pool, _, _ := strings.Cut(d.cfg.Pool, "/")
	return Scheme + pool
}

// Probe asks ZFS whether the pool of a [Driver.Place] takes what guests write. Nothing is written for that: ZFS itself tries its disks whenever a guest uses them, and says what came of it.
// It may hang with ZFS: call it in a child.
func Probe(ctx context.Context, place string) error {
	pool := strings.TrimPrefix(place, Scheme)
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	var out bytes.Buffer
	err := storage.Run(ctx, nil, &out, "zpool", "list", "-H", "-o", "health", pool)
	if storage.NotRun(err) {
		return fmt.Errorf("%w: %w", health.ErrUntried, err)
	} else if err != nil {
		return err
	}
	return healthy(pool, strings.TrimSpace(out.String()))
}

// healthy refuses the states in which a pool does not take everything. One that has lost disks and can do without them is well.
func healthy(pool, state string) error {
	if slices.Contains([]string{"ONLINE", "DEGRADED"}, state) {
		return nil
	}
	return model.Errorf(storage.ErrUnavailable, "pool %s is %s: check `zpool status %s`", pool, state, pool)
}
