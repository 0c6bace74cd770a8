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

// Streams that break off. OpenZFS keeps what has come, and a token says what that is: of changes it is hidden below the replica, and a volume that comes whole
// has a name of its own until it is there.

var _ storage.Resumer = (*Driver)(nil)

// arriving begins the names of volumes that come whole. They outlive their process, unlike passing names.
const arriving = "sauh-arriving-"

// Parts implements storage.Resumer.
func (d *Driver) Parts(ctx context.Context) (map[string]string, error) {
	return within(ctx, d, func() (map[string]string, error) {
		if can, err := d.isOpenZFS(ctx); !can {
			return nil, err
		}
		all, err := d.look(ctx)
		if err != nil {
			return nil, err
		}
		parts := map[string]string{}
		for _, x := range all {
			volid := d.cfg.Name + ":" + strings.TrimPrefix(d.nameOf(x), arriving)
			if _, err := d.split(volid); err == nil && x.part != "" {
				parts[volid] = x.part
			}
		}
		return parts, nil
	})
}

// SendRest implements storage.Resumer.
func (d *Driver) SendRest(ctx context.Context, volid, part string, w io.Writer) error {
	return d.sending(ctx, volid, func(x dataset, l storage.Lineage) error {
		p := d.readToken(ctx, part)
		if !x.zvol || !has(l.Marks, p.To) || p.From != "" && !has(l.Marks, p.From) && !has(l.Bookmarks, p.From) {
			return model.Errorf(storage.ErrNotFound, "volume %s no longer has the snapshot needed to resume the transfer", volid)
		}
		err := d.send(ctx, w, p, "-t", part)
		if errors.Is(err, storage.ErrUnavailable) && !errors.Is(err, storage.ErrAway) && ctx.Err() == nil { // it would be so again, and nothing would ever arrive
			err = model.Errorf(storage.ErrNotFound, "cannot resume the transfer of volume %s: %v", volid, err)
		}
		return err
	})
}

// readToken asks ZFS what is missing. Of what it does not understand nothing is known.
func (d *Driver) readToken(ctx context.Context, token string) parcel {
	p := parcel{Zvol: true, Rest: true}
	var out strings.Builder
	_ = d.command(ctx, nil, &out, "send", "-n", "-v", "-t", token) // it fails if a snapshot is gone, which the caller finds out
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
	name, err := d.split(volid)
	if err != nil {
		return err
	}
	return d.change(ctx, func() error { return d.forget(ctx, name) })
}

func (d *Driver) forget(ctx context.Context, name string) error {
	if can, err := d.isOpenZFS(ctx); !can {
		return err
	}
	all, err := d.look(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, x := range all {
		switch d.nameOf(x) {
		case name:
			errs = append(errs, d.abort(ctx, x))
		case arriving + name:
			errs = append(errs, d.clear(ctx, arriving+name))
		}
	}
	return errors.Join(errs...)
}

// abort throws away what has come of changes: as long as it is there, ZFS refuses others, and the snapshot before them cannot go. Of a volume that comes whole
// all goes.
func (d *Driver) abort(ctx context.Context, x dataset) error {
	if x.part == "" {
		return nil
	}
	return d.whenFree(ctx, func() error {
		_, err := d.zfs(ctx, "receive", "-A", x.name)
		return err
	})
}
