package rbd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Scheme is the prefix of the storage locations that [Probe] accepts.
const Scheme = filePrefix

const (
	// probeTimeout ends an unanswered probe, so that the next one starts with new connections. It is longer than a
	// storage takes to count as lost, so until then a pending probe notices immediately when Ceph recovers.
	probeTimeout = 20 * time.Second
	// ProbeImage is the image that all nodes write to. It consists of probeObjects objects, so it spans many OSDs, and
	// the same ones for every node: a failure inside Ceph affects all nodes alike.
	ProbeImage      = "sauh-health"
	probeObjects    = 16
	probeObjectSize = 4096
)

// Place implements storage.Probed.
func (d *Driver) Place() string { return d.image(ProbeImage, "").file() }

// Probe writes to the pool of a [Driver.Place] as a guest's QEMU does: through librbd, as the storage's user, from this
// node. It never outlasts ctx. On a full pool it hangs on all nodes, because Ceph blocks writers.
//
// Only timeouts and connection errors count against the storage. Any other failure is health.ErrNotProbed, because
// guests keep running while this node lacks the program or the key for new clients, as during an upgrade of Ceph's
// packages.
func Probe(ctx context.Context, place string) error {
	i, ok := parseFile(place)
	if !ok {
		return model.Invalidf("storage", "%q is not a valid Ceph location", place)
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := i.onProbeImage(ctx, func() error { return i.write(ctx) })
	failed := (*storage.ToolError)(nil)
	switch {
	case err == nil, errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return err
	case !errors.As(err, &failed):
		return fmt.Errorf("%w: %w", health.ErrNotProbed, err)
	case slices.Contains([]int{int(syscall.EIO), int(syscall.ETIMEDOUT), int(syscall.ENOTCONN), eshutdown},
		failed.Code):
		return errors.New("rbd: " + reason(failed))
	}
	return fmt.Errorf("%w: rbd: %s", health.ErrNotProbed, reason(failed))
}

// onProbeImage runs f, and runs it again after creating the image if that was missing.
func (i image) onProbeImage(ctx context.Context, f func() error) error {
	err := f()
	if hasCode(err, enoent) {
		_, err = i.rbd(ctx, "create", "--size", inBytes(probeObjects*probeObjectSize),
			"--object-size", inBytes(probeObjectSize),
			"--image-feature", "layering", i.spec())
		if err == nil || hasCode(err, eexist) { // another node was first
			err = f()
		}
	}
	return err
}

// write gives each object of the image new content.
func (i image) write(ctx context.Context) error {
	_, err := i.rbd(ctx, "bench", "--io-type", "write", "--io-size", inBytes(probeObjectSize), "--io-threads", "16",
		"--io-total", inBytes(probeObjects*probeObjectSize), i.spec())
	return err
}
