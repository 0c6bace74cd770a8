package daemons

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
)

// HasOSD reports whether an OSD is configured on this node.
func (k *Supervisor) HasOSD() bool {
	return slices.ContainsFunc(k.List(), func(d Daemon) bool { return d.Kind == "osd" })
}

// Rejoin reads `ceph osd dump`, and finds the OSDs of this node that are marked down but still consider themselves
// active. It makes them fetch the current map, after which they rejoin.
func (k *Supervisor) Rejoin(ctx context.Context, dump []byte) error {
	var osdMap struct{ OSDs []struct{ OSD, Up int } }
	if err := json.Unmarshal(dump, &osdMap); err != nil {
		return fmt.Errorf("read Ceph OSD list: %w", err)
	}
	var errs []error
	own := k.List()
	for _, o := range osdMap.OSDs {
		d := Daemon{"osd", strconv.Itoa(o.OSD)}
		if o.Up == 1 || !slices.Contains(own, d) || !k.isActive(ctx, d) {
			continue
		}
		k.log.Warn("telling a running Ceph OSD that it is marked down", "daemon", d.Name())
		if _, err := k.adminCommand(ctx, d, "get_latest_osdmap"); err != nil {
			errs = append(errs, fmt.Errorf("update the map of %s: %w", d.Name(), err))
		}
	}
	return errors.Join(errs...)
}

// isActive reports whether an OSD says that it is in service. One that is stopped, starting or hung does not.
func (k *Supervisor) isActive(ctx context.Context, osd Daemon) bool {
	var status struct{ State string }
	answer, err := k.adminCommand(ctx, osd, "status")
	return err == nil && json.Unmarshal(answer, &status) == nil && status.State == "active"
}
