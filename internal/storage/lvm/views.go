package lvm

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// viewPrefix starts the name of the thin snapshot that is a view. It is active until it is retained.
const viewPrefix = "sauh-view-"

var _ storage.Viewer = Thin{}

// poolDevice returns device-mapper's name of the thin pool, to which LVM appends a suffix for each of its parts.
func (d Thin) poolDevice() string {
	return strings.ReplaceAll(d.cfg.Group, "-", "--") + "-" + strings.ReplaceAll(d.cfg.ThinPool, "-", "--")
}

// Gauge implements storage.Viewer. Unlike LVM's reports, the status of the pool takes no lock.
func (d Thin) Gauge(ctx context.Context, volid string) (storage.Gauge, error) {
	if _, err := exec.LookPath("thin_delta"); err != nil {
		return storage.Gauge{}, errors.Join(errors.ErrUnsupported, err)
	}
	return d.Driver.withVolume(ctx, volid, func(g volumeGroup, _ logicalVolume) (storage.Gauge, error) {
		return storage.Gauge{
			Command: []string{"dmsetup", "status", "--noflush", d.poolDevice() + "-tpool"},
			Pattern: `thin-pool \d+ \d+/\d+ (?P<used>\d+)/(?P<total>\d+) `, Unit: g.chunk,
		}, nil
	})
}

// views returns the logical volumes that are views of a volume.
func (g volumeGroup) views(volume string) (all []logicalVolume) {
	for _, v := range g.volumes {
		if v.Origin == volume && strings.HasPrefix(v.Name, viewPrefix) {
			all = append(all, v)
		}
	}
	return all
}

// dropViews deletes the views that a crash has left of a volume that is not in use.
func (d *Driver) dropViews(ctx context.Context, g volumeGroup, volume string) error {
	for _, v := range g.views(volume) {
		if err := d.removeIfExists(ctx, v.Name); err != nil {
			return err
		}
	}
	return nil
}

// Views implements storage.Viewer.
func (d Thin) Views(ctx context.Context, volid string) ([]storage.View, error) {
	return d.Driver.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (all []storage.View, _ error) {
		for _, view := range g.views(v.Name) {
			all = append(all, storage.View{Name: strings.TrimPrefix(view.Name, viewPrefix), Retained: !view.active()})
		}
		return all, nil
	})
}

// CreateView implements storage.Viewer.
func (d Thin) CreateView(ctx context.Context, volid, name string) error {
	_, err := d.Driver.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (none struct{}, _ error) {
		if err := errors.Join(d.checkSpace(g, 0), d.flush(v)); err != nil {
			return none, err
		}
		return none, d.snap(ctx, v.Name, viewPrefix+name, "--ignoreactivationskip")
	})
	return err
}

// AttachView implements storage.Viewer.
func (d Thin) AttachView(_ context.Context, _, name string) (storage.Attachment, error) {
	return storage.Attachment{Kind: storage.KindDevice, Path: d.path(viewPrefix + name), Format: storage.Raw}, nil
}

// RetainView implements storage.Viewer. The view keeps the blocks that the volume overwrites.
func (d Thin) RetainView(ctx context.Context, _, name string) error {
	return d.callNoResult(ctx, func() error {
		return d.lvm(ctx, "lvchange", "--activate", "n", d.fullName(viewPrefix+name))
	})
}

// DeleteView implements storage.Viewer.
func (d Thin) DeleteView(ctx context.Context, _, name string) error {
	return d.callNoResult(ctx, func() error { return d.removeIfExists(ctx, viewPrefix+name) })
}

// ViewChanges implements storage.Viewer. Where two read-only snapshots have the same block of the pool, they have the
// same content.
func (d Thin) ViewChanges(ctx context.Context, volid, from, to string) ([]storage.Change, error) {
	return d.Driver.withVolume(ctx, volid, func(g volumeGroup, _ logicalVolume) ([]storage.Change, error) {
		before, hasFrom := g.find(viewPrefix + from)
		after, hasTo := g.find(viewPrefix + to)
		if !hasFrom || !hasTo {
			return nil, model.Errorf(storage.ErrNotFound, "volume %s has no view %s or %s", volid, from, to)
		}
		delta, err := d.thinDelta(ctx, before.thinID, after.thinID)
		if err != nil {
			return nil, d.storageError(err)
		}
		changes, err := parseDelta(delta, g.chunk, after.Size)
		return changes, d.storageError(err)
	})
}

// thinDelta compares two thin devices in a snapshot of the pool's metadata, of which a pool can have only one.
func (d Thin) thinDelta(ctx context.Context, from, to int) ([]byte, error) {
	done, err := d.cfg.Locks.Acquire(ctx, "thin metadata "+d.poolDevice())
	if err != nil {
		return nil, err
	}
	defer done()
	message := func(text string) error {
		return storage.Run(context.WithoutCancel(ctx), nil, nil, "dmsetup", "message", d.poolDevice()+"-tpool", "0",
			text)
	}
	if message("reserve_metadata_snap") != nil { // a crash has left one
		if err := errors.Join(message("release_metadata_snap"), message("reserve_metadata_snap")); err != nil {
			return nil, err
		}
	}
	var out bytes.Buffer
	err = storage.Run(ctx, nil, &out, "thin_delta", "--metadata-snap", "--snap1", strconv.Itoa(from),
		"--snap2", strconv.Itoa(to), "/dev/mapper/"+d.poolDevice()+"_tmeta")
	return out.Bytes(), errors.Join(err, message("release_metadata_snap"))
}

// parseDelta converts the output of thin_delta, which counts in chunks, for a volume of size bytes.
func parseDelta(output []byte, chunk, size int64) (changes []storage.Change, err error) {
	var delta struct {
		Diff *struct {
			Ranges []struct {
				XMLName xml.Name
				Begin   int64 `xml:"begin,attr"`
				Length  int64 `xml:"length,attr"`
			} `xml:",any"`
		} `xml:"diff"`
	}
	if err := xml.Unmarshal(output, &delta); err != nil || delta.Diff == nil {
		return nil, errors.Join(fmt.Errorf("cannot parse the output of thin_delta: %.100q", output), err)
	}
	for _, r := range delta.Diff.Ranges {
		if offset := r.Begin * chunk; r.XMLName.Local != "same" && offset < size {
			changes = append(changes, storage.Change{
				Offset: offset, Length: min(r.Length*chunk, size-offset), Zero: r.XMLName.Local == "left_only",
			})
		}
	}
	return changes, nil
}
