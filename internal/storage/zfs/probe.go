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

// Scheme is the prefix of the storage locations that [Probe] accepts.
const Scheme = "zfs:"

// probeTimeout kills a hung ZFS query, if the kernel allows that. Package health has its own timeouts for declaring a
// storage lost.
const probeTimeout = 20 * time.Second

// Place implements storage.Probed.
func (d *Driver) Place() string {
	pool, _, _ := strings.Cut(d.cfg.Pool, "/")
	return Scheme + pool
}

// Probe checks that the pool of a [Driver.Place] accepts writes. It writes nothing, because the pool's health already
// reflects the guests' I/O. It may hang with ZFS, so call it in a child process.
func Probe(ctx context.Context, place string) error {
	pool := strings.TrimPrefix(place, Scheme)
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var out bytes.Buffer
	err := storage.Run(ctx, nil, &out, "zpool", "list", "-H", "-o", "health", pool)
	if storage.FailedToStart(err) {
		return fmt.Errorf("%w: %w", health.ErrNotProbed, err)
	} else if err != nil {
		return err
	}
	return checkPoolState(pool, strings.TrimSpace(out.String()))
}

// checkPoolState rejects the pool states in which I/O can fail. A degraded pool is healthy enough.
func checkPoolState(pool, state string) error {
	if slices.Contains([]string{"ONLINE", "DEGRADED"}, state) {
		return nil
	}
	return model.Errorf(storage.ErrUnavailable, "pool %s is %s: check `zpool status %s`", pool, state, pool)
}
