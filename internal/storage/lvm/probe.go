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

// Scheme begins the places that [Probe] takes.
const Scheme = "lvm:"

// probeLimit ends a question to which LVM has no answer, where the kernel lets it. Package health counts a storage as lost by its own times.
const probeLimit = 20 * time.Second

// Place implements storage.Probed.
func (d *Driver) Place() string { return Scheme + d.cfg.Group }

// Probe says whether the volume group of a [Driver.Place] is there with all of its disks: LVM reads its own description from each of them. It may hang with one: call it in a child.
func Probe(ctx context.Context, place string) error {
	group := strings.TrimPrefix(place, Scheme)
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	var out bytes.Buffer
	// Without locks: it changes nothing, and must not wait for who does.
	err := storage.Run(ctx, nil, &out, "vgs", "--readonly", "--noheadings", "-o", "vg_missing_pv_count", group)
	if storage.NotRun(err) {
		return fmt.Errorf("%w: %w", health.ErrUntried, err)
	} else if err != nil {
		return err
	}
	return whole(group, strings.TrimSpace(out.String()))
}

func whole(group, missing string) error {
	if missing == "0" {
		return nil
	}
	return model.Errorf(storage.ErrUnavailable, "%s of the physical volumes in volume group %s are missing: check `pvs`", missing, group)
}
