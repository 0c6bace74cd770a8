package lvm

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Scheme is the prefix of the storage locations that [Probe] accepts.
const Scheme = "lvm:"

// probeTimeout kills a hung LVM query, if the kernel allows that. Package health has its own timeouts for declaring a
// storage lost.
const probeTimeout = 20 * time.Second

// Place implements storage.Probed.
func (d *Driver) Place() string { return Scheme + d.cfg.Group }

// Probe checks that the volume group of a [Driver.Place] has all its disks; LVM reads its metadata from each of them.
// It may hang on a disk, so call it in a child process.
func Probe(ctx context.Context, place string) error {
	group := strings.TrimPrefix(place, Scheme)
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var out bytes.Buffer
	// Take no locks: the probe changes nothing, and must not wait for commands that do.
	err := storage.Run(ctx, nil, &out, "vgs", "--readonly", "--noheadings", "-o", "vg_missing_pv_count", group)
	if storage.FailedToStart(err) {
		return fmt.Errorf("%w: %w", health.ErrNotProbed, err)
	} else if err != nil {
		return err
	}
	return checkNoneMissing(group, strings.TrimSpace(out.String()))
}

func checkNoneMissing(group, missing string) error {
	if missing == "0" {
		return nil
	}
	return model.Errorf(storage.ErrUnavailable,
		"%s of the physical volumes in volume group %s are missing: check `pvs`", missing, group)
}
