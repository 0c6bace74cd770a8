// Package launch creates a guest from an image, starts it and waits for its SSH server, as one task.
//
// It checks no permissions; api/server/launch does. Invariants: a launch that fails removes the guest and the template
// that it has created, and nothing else; a guest that has started and has its HA resource is never removed. Start
// reading at [Service.Launch].
package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"time"

	"sauh.dev/sauh/internal/agent/admin/replicasetup"
	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/ct/rootfs"
	"sauh.dev/sauh/internal/host/snoop"
	"sauh.dev/sauh/internal/storage"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node          string
	Log           *slog.Logger
	Store         store.Store
	Cache         *storecache.Cache
	Files         state.Guests
	Tasks         guest.Tasks
	Processes     *guest.Table
	Storages      *storages.Service
	Images        images.Catalog
	Provisioner   *provision.Provisioner
	Disks         *disks.Service
	GuestNetworks *guestnet.Service
	Replication   *replicasetup.Service
	NextID        func(context.Context) (model.VMID, error)
	// Assessment returns the HA manager's view of the cluster, which is the input for placement.
	Assessment func() ha.Assessment
	// Neighbors returns IP addresses by MAC address in upper case.
	Neighbors func() (map[string][]string, error)
	// SSHPort is the guests' port, 22.
	SSHPort uint16
}

// Service implements api.Launcher.
type Service struct {
	Deps
	// renewal is the interval at which a claim is renewed.
	renewal time.Duration
}

var _ api.Launcher = (*Service)(nil)

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d, renewal: claimRenewal} }

// FindImage implements api.Launcher.
func (s *Service) FindImage(ctx context.Context, name string, kind model.GuestKind) (api.Image, error) {
	return s.Images.Find(ctx, name, kind)
}

// Networks implements api.Launcher.
func (s *Service) Networks() []sdn.Network {
	applied, _ := s.GuestNetworks.Applied() // if the record is unreadable, no node has these networks
	return applied.Networks
}

// Launch implements api.Launcher.
func (s *Service) Launch(ctx context.Context, l api.Launch) (upid string, err error) {
	if l.Guest.Params, err = s.withCPU(l); err != nil {
		return "", err
	}
	j := &job{Service: s, Launch: l, id: l.Guest.VMID, kind: model.VM, hasSSH: !l.Image.NoSSH}
	if l.Guest.Container != nil {
		j.kind = model.CT
	}
	j.replicated = l.Guest.HAManaged && !s.Storages.Shared(l.Storage)
	if err := cmp.Or(s.Provisioner.CheckBuild(ctx, j.request(), l.Volume != ""), j.checkTarget(ctx)); err != nil {
		return "", err
	}
	return s.Tasks.List.Start(ctx, "launch", l.Guest.VMID.String(), func(ctx context.Context, t *task.Task) error {
		j.task = t
		defer j.closeTap()
		err := j.create(ctx)
		l.Done()
		if err == nil && l.Guest.Start {
			storage.Phase(ctx, api.PhaseWaitSSH)
			return j.finish(ctx)
		}
		return err
	})
}

// job is one launch.
type job struct {
	*Service
	api.Launch
	task   *task.Task
	id     model.VMID
	kind   model.GuestKind
	hasSSH bool
	// replicated is set for an HA-managed guest on a local storage, and replication is its job once that exists.
	replicated  bool
	replication pveconf.Replication
	// tap listens on the first NIC of a running VM until its address is known. It can be nil.
	tap *snoop.Listener
}

func (j *job) step(format string, args ...any) { j.task.Logf(api.LaunchStepPrefix+format, args...) }

// create fetches the image, and creates and starts the guest.
func (j *job) create(ctx context.Context) (err error) {
	if j.Volume == "" {
		j.step("getting the image %s", j.Image.Name)
		wanted := images.Request{Name: j.Image.Name, Kind: j.kind, Storage: j.Storage}
		if j.Volume, err = j.Images.Ensure(ctx, wanted, j.task.Logf); err != nil {
			return err
		}
	}
	base, err := j.findBase(ctx)
	if err != nil {
		return err
	}
	b := provision.Blueprint{CreateGuestRequest: j.withImage(), Disk: j.Disk, Template: base.template}
	b.Prepare = func(root *os.File) error {
		if j.hasSSH = rootfs.HasSSHServer(root); !j.PasswordLogin {
			return nil
		}
		return rootfs.AllowPasswordLogin(root)
	}
	b.Created = func(ctx context.Context) error {
		if err := j.addReplication(ctx); err != nil {
			return err
		}
		if b.Start {
			j.step("starting")
			storage.Phase(ctx, api.PhaseStart)
		}
		return nil
	}
	how := ""
	if base.template != nil && j.Storages.Shared(j.Storage) {
		how = ", as a linked clone"
	}
	j.step("creating %s %s on node %s and storage %s%s", j.kind.Noun(), j.id, j.Node, j.Storage, how)
	undo, err := j.Provisioner.Build(ctx, b, j.task)
	if err == nil {
		j.openTap() // the VM can get its lease while the following steps wait
		if err = j.addHAResource(ctx); err != nil {
			err = errors.Join(err, undo(ctx))
		}
	}
	if err != nil {
		return errors.Join(j.withLeftover(ctx, err), j.removeReplication(ctx), base.abandon(ctx))
	}
	if err := base.publish(ctx); err != nil {
		j.task.Logf("NOTE: later launches cannot use the template: %v", err)
	}
	return j.awaitReplica(ctx)
}

// withLeftover prefixes the error of a creation with api.LaunchLeftover unless the guest is known to be gone. Clients
// then still show the guest's password.
func (j *job) withLeftover(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), state.QuorumTimeout)
	defer cancel()
	kv, err := state.Read(ctx, j.Store, model.VMIDPrefix+j.id.String())
	// with ErrExists, the ID belongs to another guest
	if err == nil && kv.CreateRevision == 0 || errors.Is(cause, model.ErrExists) {
		return cause
	}
	return fmt.Errorf("%s: %w", api.LaunchLeftover, cause)
}

// request returns the creation request for the provisioner. A replicated guest gets its HA resource later.
func (j *job) request() api.CreateGuestRequest {
	r := j.Guest
	r.HAManaged = r.HAManaged && !j.replicated
	return r
}

// withImage is the request for the guest, with the image that is now known.
func (j *job) withImage() api.CreateGuestRequest {
	r := j.request()
	if r.Container != nil {
		source := *r.Container
		source.Template, r.Container = j.Volume, &source
	} else if j.Image.Name != "" {
		r.Params = maps.Clone(r.Params)
		r.Params[j.Disk] = fmt.Sprintf("%s,import-from=%s", r.Params[j.Disk], j.Volume)
	}
	return r
}
