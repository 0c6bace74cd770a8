package zfs

import (
	"context"
	"errors"
	"io"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// This file resumes interrupted streams. OpenZFS keeps the received part and describes it with a token. The part of an
// incremental stream is hidden below the replica, and that of a full stream is a dataset with a special name.

var _ storage.Resumer = (*Driver)(nil)

// incomingPrefix starts the name of a volume that is being received in full. Unlike a temporary name, it outlives its
// process.
const incomingPrefix = "sauh-arriving-"

// ResumeTokens implements storage.Resumer.
func (d *Driver) ResumeTokens(ctx context.Context) (map[string]string, error) {
	return d.call(ctx, func() (map[string]string, error) {
		if supported, err := d.isOpenZFS(ctx); !supported {
			return nil, err
		}
		all, err := d.listDatasets(ctx)
		if err != nil {
			return nil, err
		}
		parts := map[string]string{}
		for _, x := range all {
			volid := d.cfg.Name + ":" + strings.TrimPrefix(d.nameOf(x), incomingPrefix)
			if _, err := d.datasetName(volid); err == nil && x.resumeToken != "" {
				parts[volid] = x.resumeToken
			}
		}
		return parts, nil
	})
}

// SendRest implements storage.Resumer.
func (d *Driver) SendRest(ctx context.Context, volid, part string, w io.Writer) error {
	return d.withLineage(ctx, volid, func(x dataset, l storage.Lineage) error {
		p := d.readToken(ctx, part)
		if !x.zvol || !hasID(l.Marks, p.To) || p.From != "" && !hasID(l.Marks, p.From) && !hasID(l.Bookmarks, p.From) {
			return model.Errorf(storage.ErrNotFound,
				"volume %s no longer has the snapshot needed to resume the transfer", volid)
		}
		err := d.send(ctx, w, p, "-t", part)
		// it would fail again, and the sync would never finish
		if errors.Is(err, storage.ErrUnavailable) && !errors.Is(err, storage.ErrUnreachable) && ctx.Err() == nil {
			err = model.Errorf(storage.ErrNotFound, "cannot resume the transfer of volume %s: %v", volid, err)
		}
		return err
	})
}

// readToken asks ZFS for the snapshots in a resume token. For an invalid token, From and To are empty.
func (d *Driver) readToken(ctx context.Context, token string) streamHeader {
	p := streamHeader{Zvol: true, Resumed: true}
	var out strings.Builder
	// fails if a snapshot is gone, which the caller detects
	_ = d.command(ctx, nil, &out, "send", "-n", "-v", "-t", token)
	for line := range strings.Lines(out.String()) {
		property, value, _ := strings.Cut(strings.TrimSpace(line), " = ")
		guid, err := strconv.ParseUint(value, 0, 64)
		switch {
		case err != nil:
		case property == "toguid":
			p.To = strconv.FormatUint(guid, 10)
		case property == "fromguid":
			p.From = strconv.FormatUint(guid, 10)
		}
	}
	return p
}

// Forget implements storage.Resumer.
func (d *Driver) Forget(ctx context.Context, volid string) error {
	name, err := d.datasetName(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error { return d.discardPart(ctx, name) })
}

func (d *Driver) discardPart(ctx context.Context, name string) error {
	if supported, err := d.isOpenZFS(ctx); !supported {
		return err
	}
	all, err := d.listDatasets(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, x := range all {
		switch d.nameOf(x) {
		case name:
			errs = append(errs, d.abortReceive(ctx, x))
		case incomingPrefix + name:
			errs = append(errs, d.destroyIfExists(ctx, incomingPrefix+name))
		}
	}
	return errors.Join(errs...)
}

// abortReceive discards the partial state of an interrupted receive. While that exists, ZFS refuses other streams and
// the base snapshot cannot be deleted. For a full stream, the whole dataset is removed.
func (d *Driver) abortReceive(ctx context.Context, x dataset) error {
	if x.resumeToken == "" {
		return nil
	}
	return d.retryWhileBusy(ctx, func() error {
		_, err := d.zfs(ctx, "receive", "-A", x.name)
		return err
	})
}
