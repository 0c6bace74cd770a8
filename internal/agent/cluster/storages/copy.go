package storages

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// copyPath is where an agent receives the copy of a volume.
const copyPath = "storage/copy"

// volumeCopy is a validated request to copy a volume. The target volume gets its name only when it is complete.
type volumeCopy struct {
	*Files
	api.VolumeCopy
	from, to string // storages
	want     storage.Allocation
	remote   bool // another node writes the target
	task     *task.Task
}

// CopyVolume implements api.StorageFiles.
func (s *Files) CopyVolume(ctx context.Context, r api.VolumeCopy) (string, error) {
	c, err := s.planCopy(ctx, r)
	if err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "imgcopy", c.to, func(ctx context.Context, t *task.Task) error {
		release, err := s.Storages.Hold(ctx, copyHold+r.Volume, c.from, c.to)
		if err != nil {
			return err
		}
		defer release()
		stall := storage.StallTimeout
		if c.remote { // the other node reports nothing while it zeroes or syncs the new volume
			stall = peer.WipeTimeout
		}
		storage.Phase(ctx, model.PhaseCopy)
		ctx, cancel := storage.WithStallTimeout(ctx, stall)
		defer cancel()
		c.task = t
		t.Logf("copying %s to %s on %s", c.Volume, c.Target, c.TargetNode)
		created, err := c.run(ctx)
		if err != nil {
			return err
		}
		t.Logf("created %s", created)
		return nil
	})
}

func (s *Files) planCopy(ctx context.Context, r api.VolumeCopy) (*volumeCopy, error) {
	set, err := s.Storages.Cached()
	if err != nil {
		return nil, err
	}
	r.TargetNode = cmp.Or(r.TargetNode, set.Node)
	c := &volumeCopy{Files: s, VolumeCopy: r}
	c.from, _ = state.VolumeStorage(r.Volume)
	if c.to, c.want, err = allocationFor(r.Target); err != nil {
		return nil, err
	}
	if err := s.Storages.checkNotBeingCloned(c.want.VMID); err != nil {
		return nil, err
	}
	if _, isDisk := pveconf.OwnerOf(r.Volume); !isDisk || storage.IsMedia(r.Volume) {
		return nil, model.Invalidf("volume", "%s is not a disk volume; only those can be copied", r.Volume)
	}
	if _, err := set.Lookup(ctx, r.Volume); err != nil {
		return nil, err
	}
	if r.TargetNode != set.Node {
		if _, err := (state.Roster{Cache: s.Storages.Cache}).Host(r.TargetNode); err != nil {
			return nil, model.Invalidf("target_node", "%v", err)
		}
		if _, err := set.On(r.TargetNode).Driver(c.to); err != nil {
			return nil, err
		}
		c.remote = !s.Storages.Shared(c.to) || !set.Uses(*find(set.All, c.to))
	}
	if !c.remote {
		return c, set.checkVacant(ctx, r.Target)
	}
	if set.TypeOf(c.from).Stream != set.TypeOf(c.to).Stream {
		return nil, model.Invalidf("target", "storages %s and %s have different types, so a volume cannot be sent "+
			"from one to the other; copy it to %[2]s on its own node first, or to a shared storage", c.from, c.to)
	}
	return c, nil
}

// allocationFor returns the storage of a new volume's ID, and the allocation that creates it.
func allocationFor(volid string) (name string, a storage.Allocation, err error) {
	name, volume, _ := strings.Cut(volid, ":")
	id, owned := pveconf.OwnerOf(volid)
	dir, file := path.Split(volume)
	if !owned || storage.IsBase(volid) || dir != "" && dir != id.String()+"/" {
		return "", a, model.Invalidf("target", "%q is not a valid name for a new volume; use vm-100-NAME, or on a "+
			"directory or NFS storage 100/vm-100-NAME.raw", volume)
	}
	return name, storage.Allocation{VMID: id, Name: file}, nil
}

// checkVacant refuses the ID of a volume that exists, or that is invalid for its storage.
func (s Set) checkVacant(ctx context.Context, volid string) error {
	name, _ := state.VolumeStorage(volid)
	if _, err := s.Driver(name); err != nil {
		return err
	}
	_, err := s.Lookup(ctx, volid)
	switch {
	case err == nil:
		return model.Errorf(model.ErrExists, "volume %s already exists on %s; delete it first, or choose another name",
			volid, s.Node)
	case errors.Is(err, storage.ErrNotFound):
		return nil
	}
	return err
}

func (c *volumeCopy) run(ctx context.Context) (created string, err error) {
	from, err := c.Storages.Driver(c.from)
	if err != nil {
		return "", err
	}
	volume, snapshot, cleanUp, err := c.stableSource(ctx, from)
	if err != nil {
		return "", err
	}
	defer cleanUp()
	if !c.remote {
		v, err := c.copyTo(ctx, from, volume, snapshot, c.to, c.want)
		return v.ID, err
	}
	// A stream keeps the volume's format and includes all its snapshots, and cannot represent a snapshot, a linked
	// clone or a base volume. In those cases, send a temporary local copy.
	format := storage.FormatOf(c.Target, storage.Raw)
	if snapshot != "" || format != storage.FormatOf(volume, storage.Raw) || !sendable(ctx, from, volume) {
		a := c.temporary()
		a.Format = format
		v, err := c.copyTo(ctx, from, volume, snapshot, c.from, a)
		if err != nil {
			return "", err
		}
		defer c.discard(ctx, from, v.ID)
		volume = v.ID
	}
	sender, ok := from.(storage.Sender)
	if !ok {
		return "", model.Errorf(model.ErrInvalid, "volumes on storage %s cannot be sent to other nodes", c.from)
	}
	q := url.Values{"target": {c.Target}}
	return c.Peers.Stream[string](ctx, c.TargetNode, copyPath, q, c.Volume, peer.WipeTimeout, func(w io.Writer) error {
		return sender.Send(ctx, volume, storage.ProgressWriter(ctx, w))
	})
}

// sendable reports whether a volume can be streamed as it is: it has no parent and no snapshots, and is not a base
// volume.
func sendable(ctx context.Context, d storage.Driver, volid string) bool {
	if s, ok := d.(storage.Snapshotter); ok {
		if names, err := s.Snapshots(ctx, volid); err != nil || len(names) > 0 {
			return false
		}
	}
	all, _ := d.List(ctx) // after an error the result is false, which only costs a temporary copy
	for _, v := range all {
		if pveconf.SameVolume(v.ID, volid) {
			return v.Parent == "" && !storage.IsBase(volid)
		}
	}
	return false
}

// stableSource returns something with the volume's content that no guest writes: the volume itself, a snapshot of it,
// or a temporary volume that its guest's QEMU has filled.
func (c *volumeCopy) stableSource(
	ctx context.Context, d storage.Driver,
) (volume, snapshot string, cleanUp func(), err error) {
	user := c.Storages.UserOf(c.Volume, 0)
	if user == "" || storage.IsBase(c.Volume) {
		return c.Volume, "", func() {}, nil
	}
	if s, ok := d.(storage.Snapshotter); ok {
		if by, err := s.SnapshotMaker(ctx, c.Volume); err == nil && by == storage.ByDriver {
			name := "sauh-copy-" + randomName()
			c.task.Logf("creating the temporary snapshot %s", name)
			return c.Volume, name, func() {
				c.removeTemporary(ctx, "snapshot "+name, func(ctx context.Context) error {
					return s.DeleteSnapshot(ctx, c.Volume, name)
				})
			}, s.Snapshot(ctx, c.Volume, name)
		}
	}
	v, err := c.CopyAttached(ctx, c.Volume, c.temporary(), c.task)
	if !errors.Is(err, model.ErrNotFound) {
		return v.ID, "", func() { c.discard(ctx, d, v.ID) }, err
	}
	// No running guest on this node has the volume. Image locks reveal a writer on another node, except with QEMU's
	// built-in NFS client.
	if _, unlocked := d.(storage.Fileless); unlocked {
		err = model.Errorf(model.ErrBusy, "%s is %s, and storage %s cannot tell whether that guest writes to it; "+
			"detach the volume, or send the request to the node on which the guest runs", c.Volume, user, c.from)
	} else if checker, ok := d.(storage.UseChecker); ok {
		if err = checker.CheckUnused(ctx, c.Volume); errors.Is(err, storage.ErrInUse) {
			err = model.Errorf(model.ErrBusy, "%s is in use as %s; send the request to that node", c.Volume, user)
		}
	} else {
		err = nil
	}
	return c.Volume, "", func() {}, err
}

func randomName() string { return strings.ToLower(rand.Text()[:10]) }

func (c *volumeCopy) temporary() storage.Allocation {
	return storage.Allocation{VMID: c.want.VMID, Name: fmt.Sprintf("vm-%s-partial-copy-%s", c.want.VMID, randomName())}
}

func (c *volumeCopy) discard(ctx context.Context, d storage.Driver, volid string) {
	c.removeTemporary(ctx, "volume "+volid, func(ctx context.Context) error { return d.Delete(ctx, volid) })
}

func (c *volumeCopy) removeTemporary(ctx context.Context, what string, remove func(context.Context) error) {
	if err := storage.RunWithStallTimeout(context.WithoutCancel(ctx), remove); err != nil {
		c.task.Logf("WARN: the temporary %s remains: %v", what, err)
	}
}

func (c *volumeCopy) copyTo(
	ctx context.Context, from storage.Driver, volume, snapshot, to string, a storage.Allocation,
) (storage.Volume, error) {
	target, err := c.Storages.Driver(to)
	if err != nil {
		return storage.Volume{}, err
	}
	reader, readable := from.(storage.Copier)
	writer, writable := target.(storage.Copier)
	if !readable || !writable {
		return storage.Volume{}, model.Errorf(model.ErrInvalid, "volumes cannot be copied from storage %s to %s",
			c.from, to)
	}
	src, release, err := reader.Source(ctx, volume, snapshot)
	if err != nil {
		return storage.Volume{}, err
	}
	defer release()
	return writer.Copy(ctx, a, src)
}

// Register serves the volumes that other nodes copy to this one.
func (s *Service) Register(p *peer.Client) {
	p.HandleMember(copyPath, func(w http.ResponseWriter, r *http.Request, _ string) {
		var out peer.Response[string]
		v, err := s.receiveCopy(r.Context(), r.URL.Query().Get("target"), r.Body)
		if out.Data = v.ID; err != nil {
			out.Kind, out.Error = model.KindOf(err), err.Error()
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(out) // the caller notices a broken response itself
	})
}

func (s *Service) receiveCopy(ctx context.Context, target string, stream io.Reader) (v storage.Volume, err error) {
	name, a, err := allocationFor(target)
	if err != nil {
		return v, err
	}
	set, err := s.Read(ctx)
	if err != nil {
		return v, err
	}
	if err := set.checkVacant(ctx, target); err != nil {
		return v, err
	}
	d, err := set.Driver(name)
	if err != nil {
		return v, err
	}
	into, ok := d.(storage.Sender)
	if !ok {
		return v, model.Errorf(model.ErrInvalid, "storage '%s' cannot receive volumes from other nodes", name)
	}
	return into.Receive(ctx, a, stream)
}
