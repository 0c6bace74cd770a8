package migration

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// stoppedDisks lists the local volumes of a stopped guest, each with its target storage.
func stoppedDisks(
	id model.VMID, conf *pveconf.Guest, set storages.Set, to pveconf.StorageMap,
) ([]qemumigrate.Disk, error) {
	var out []qemumigrate.Disk
	for _, d := range append(state.DisksWithPending(conf), storages.SnapshotDisks(conf)...) {
		if set.LocalReason([]pveconf.Disk{d}) == "" ||
			slices.ContainsFunc(out, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume }) {
			continue
		}
		one, err := offlineDisk(conf.Kind(), id, d, set, to)
		if err != nil {
			return nil, err
		}
		out = append(out, one)
	}
	return withUnused(id, conf, set, to, out)
}

// withUnused adds the guest's own unused local volumes to the disks that migrate with it.
func withUnused(
	id model.VMID, conf *pveconf.Guest, set storages.Set, to pveconf.StorageMap, migrating []qemumigrate.Disk,
) ([]qemumigrate.Disk, error) {
	conf = conf.Clone()
	pending.DropForeignUnused(conf, id, nil)
	for _, d := range provision.UnusedDisks(conf) {
		if set.LocalReason([]pveconf.Disk{d}) == "" ||
			slices.ContainsFunc(migrating, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume }) {
			continue
		}
		one, err := offlineDisk(conf.Kind(), id, d, set, to)
		if err != nil {
			return nil, err
		}
		one.Unused = true
		migrating = append(migrating, one)
	}
	return migrating, nil
}

// offlineDisk describes a volume that is copied while no process has it open.
func offlineDisk(
	kind model.GuestKind, id model.VMID, d pveconf.Disk, set storages.Set, targets pveconf.StorageMap,
) (qemumigrate.Disk, error) {
	name, ok := state.VolumeStorage(d.Volume)
	if !ok || storage.IsBase(d.Volume) ||
		!strings.HasPrefix(storage.BaseName(d.Volume), "vm-") && !storage.IsSubvolume(d.Volume) {
		return qemumigrate.Disk{}, model.Errorf(model.ErrBusy,
			"cannot migrate guest %s: %s is %s, which cannot be transferred", id, d.Key, d.Volume)
	}
	to := targets.Target(name)
	if err := cmp.Or(checkNotShared(set, to, kind, d.Key), checkSameStream(set, name, to, kind, id, d)); err != nil {
		return qemumigrate.Disk{}, err
	}
	return qemumigrate.Disk{Volume: d.Volume, Storage: to, Format: strings.TrimPrefix(path.Ext(d.Volume), ".")}, nil
}

// checkSameStream refuses a target storage that cannot receive the stream format of the volume's storage.
func checkSameStream(set storages.Set, from, to string, kind model.GuestKind, id model.VMID, d pveconf.Disk) error {
	if set.TypeOf(from).Stream == set.TypeOf(to).Stream {
		return nil
	}
	command := kind.Command()
	first := fmt.Sprintf("move it to a storage of that type first with `%s disk move %s %s`", command, id, d.Key)
	switch {
	case d.CloudInit():
		first = fmt.Sprintf("recreate it there with `sauh vm set %s --%s %s:cloudinit`", id, d.Key, to)
	case strings.Contains(d.Key, ":"):
		first = "delete the snapshots that use it first"
	case strings.HasPrefix(d.Key, "unused"):
		first = fmt.Sprintf("delete it first with `%s set %s --delete %s`, or attach it and move it",
			command, id, d.Key)
	}
	return model.Invalidf("targetstorage",
		"%s (%s) cannot be migrated to storage '%s', which is of a different type; %s", d.Key, d.Volume, to, first)
}

// confWithout returns a configuration without the given disks, which the target does not have yet.
func confWithout(conf *pveconf.Guest, disks []qemumigrate.Disk) *pveconf.Guest {
	conf = conf.Clone()
	for _, d := range conf.Disks() {
		if slices.ContainsFunc(disks, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume }) {
			conf.Delete(d.Key)
		}
	}
	return conf
}

// migrateStopped migrates a stopped guest with local volumes.
func (d *Source) migrateStopped(
	ctx context.Context, f state.Guest, target string, settings migrate.Config, disks []qemumigrate.Disk, t *task.Task,
) error {
	id := f.ID
	set, err := d.Storages.Cached()
	if err == nil {
		// a clone that has never started does not have this volume yet
		err = qemuvm.EnsureCloudInit(ctx, id, f.Config, set)
	}
	if err != nil {
		return err
	}
	disks, free, err := d.prepareReplicas(storage.WithBandwidth(ctx, settings.DiskBandwidth), f, nil, target, disks, t)
	defer free()
	if err != nil {
		return err
	}
	x := d.newTransfer(id, target, settings.DiskBandwidth, t)
	if err = x.commit(ctx, disks); err != nil {
		x.abort(ctx)
	}
	x.cleanUp(ctx, err)
	if err == nil {
		t.Logf("guest %s is stopped; moved its configuration and disks to %s", id, target)
	}
	return err
}

// volumePath is the peer request that streams a volume.
const volumePath = "migrate/volume"

// send copies a volume to another node and returns its ID there.
func (d *Source) send(
	ctx context.Context, id model.VMID, target string, x qemumigrate.Disk, bandwidth int64,
) (string, error) {
	name, _ := state.VolumeStorage(x.Volume)
	drv, err := d.Storages.Driver(name)
	if err != nil {
		return "", err
	}
	from, ok := drv.(storage.Sender)
	if !ok {
		return "", model.Errorf(model.ErrInvalid,
			"volumes on storage %s cannot be sent to other nodes; move %s to another storage first", name, x.Volume)
	}
	q := url.Values{"vmid": {id.String()}, "storage": {x.Storage}, "format": {x.Format}, "name": {keptName(x.Volume)}}
	timeout, err := d.streamTimeout(x.Storage)
	if err != nil {
		return "", err
	}
	storage.Phase(ctx, model.PhaseCopy)
	return d.Peers.Stream[string](ctx, target, volumePath, q, x.Volume, timeout, func(w io.Writer) error {
		return from.Send(ctx, x.Volume, storage.ProgressWriter(ctx, storage.RateLimited(ctx, w, bandwidth)))
	})
}

// streamTimeout returns how long a stream to a storage on the target may stall.
func (d *Source) streamTimeout(name string) (time.Duration, error) {
	set, err := d.Storages.Cached()
	if err == nil && set.TypeOf(name).Wipes {
		return peer.WipeTimeout, nil
	}
	return replication.ReplicaTimeout, err
}

// keptName returns the name that a volume keeps on the target because it identifies its purpose. It returns "" for a
// disk, which is renumbered.
func keptName(volume string) string {
	name := storage.BaseName(volume)
	if strings.Contains(name, "-disk-") || storage.IsSubvolume(volume) {
		return ""
	}
	return name
}

// streamHandler serves a request that streams a volume. receive returns the volume's ID here.
func (a *Target) streamHandler(receive func(*http.Request) (string, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var out peer.Response[string]
		volume, err := receive(r)
		if out.Data = volume; err != nil {
			a.Log.Info("cannot receive volume", "from", r.RemoteAddr, "err", err)
			out.Kind, out.Error = model.KindOf(err), err.Error()
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(out) // the caller notices a truncated response
	}
}

func (a *Target) receive(r *http.Request) (string, error) {
	peer, q := certs.PeerName(r.TLS), r.URL.Query()
	id, err := model.ParseVMID(q.Get("vmid"))
	if err != nil {
		return "", err
	}
	if err := a.checkMigrationFrom(r.Context(), peer, id); err != nil {
		return "", err
	}
	set, err := a.Storages.Read(r.Context())
	if err != nil {
		return "", err
	}
	drv, err := set.Driver(q.Get("storage"))
	if err != nil {
		return "", err
	}
	into, ok := drv.(storage.Sender)
	if !ok {
		return "", model.Errorf(model.ErrInvalid, "storage '%s' cannot receive volumes from other nodes",
			q.Get("storage"))
	}
	if pveconf.IsCloudInit(q.Get("storage") + ":" + q.Get("name")) {
		if err := qemuvm.DropCloudInit(r.Context(), id, drv); err != nil {
			return "", err
		}
	}
	format := storage.FormatOn(drv, storage.Format(q.Get("format")))
	want := storage.Allocation{VMID: id, Name: q.Get("name"), Format: format}
	v, err := a.Leftovers.create(r.Context(), id, drv, qemumigrate.Disk{Storage: q.Get("storage")},
		func(ctx context.Context) (storage.Volume, error) { return into.Receive(ctx, want, r.Body) })
	if err != nil {
		return "", fmt.Errorf("receive a volume of guest %s: %w", id, err)
	}
	return v.ID, nil
}
