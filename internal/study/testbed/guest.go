package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study/result"
)

// GuestSpec describes a guest that an experiment needs.
type GuestSpec struct {
	// Slot distinguishes guests that exist at the same time. The user's cluster has only slot 0.
	Slot      int
	Storage   string
	MemoryMiB int
	// Probe selects the probe guest (the built-in test guest) even if the study has a cloud image.
	Probe bool
	// Container selects the probe container.
	Container bool
	// Integrity adds a disk with existing data for the integrity workload (verified parallel writes), or in a container
	// a file.
	Integrity bool
	// SlowEcho sends the guest fewer echo requests.
	SlowEcho bool
}

// Guest is a running guest and its probes, the clients that measure it from outside.
type Guest struct {
	identity
	ID         model.VMID
	spec       GuestSpec
	volume     volume
	cloud      bool
	home, away string // the nodes between which it migrates or is replicated
	echo       *echo
	ledger     ledgerClient
	integrity  integrityClient
	// discarded is set if the guest cannot be reused: a benchmark has overwritten its ledger (the records for write
	// verification), or it is being created or removed.
	discarded bool
}

// Name returns the guest's name in the journal.
func (g *Guest) Name() string { return "guest " + g.ID.String() }

func (g *Guest) kind() model.GuestKind {
	if g.spec.Container {
		return model.CT
	}
	return model.VM
}

// SID is the name of its HA resource.
func (g *Guest) SID() string { return g.kind().SID(g.ID) }

// Storage holds its disks.
func (g *Guest) Storage() result.Storage { return g.volume.Storage }

// Discard makes the next experiment create a new guest.
func (g *Guest) Discard() { g.discarded = true }

// mac derives a locally administered address from the IP address, so that the neighbors' caches stay valid when the
// guest is created again.
func (i identity) mac() string {
	a := i.address.Addr().As4()
	return fmt.Sprintf("02:53:%02x:%02x:%02x:%02x", a[0], a[1], a[2], a[3])
}

func (g *Guest) bootTimeout() time.Duration {
	if g.cloud {
		return longTimeout
	}
	return 4 * time.Minute // twice the recovery limit, so that the report can say by how much a recovery exceeded it
}

// resourceNameOf returns the name of a study's guests, which is also the prefix of its uploads.
func resourceNameOf(studyID string) string { return "sauh-study-" + studyID }

func (b *Testbed) resourceName() string { return resourceNameOf(b.StudyID) }

// Guest returns a responding guest. It reuses the guest in the slot if that matches spec. withBaseline means that the
// caller will also request a BaselineVM, which requires the probe guest.
func (b *Testbed) Guest(ctx context.Context, spec GuestSpec, withBaseline bool) (*Guest, error) {
	spec.Probe = withBaseline || b.Image == ""
	// Memory that a guest has touched is copied by every later migration, so a guest is comparable with a baseline VM
	// only if both have done the same work.
	if g := b.guests[spec.Slot]; g != nil && g.spec == spec && !g.discarded &&
		(!withBaseline || b.baseline != nil && b.baseline.original == g) {
		return g, nil
	}
	g, err := b.StartGuest(ctx, spec)
	if err != nil {
		return nil, err
	}
	if err := b.AwaitResponse(ctx, g); err != nil || !spec.Integrity {
		return g, err
	}
	return g, b.prepareIntegrity(ctx, g)
}

// StartGuest replaces the guest in a slot, and does not wait for its boot.
func (b *Testbed) StartGuest(ctx context.Context, spec GuestSpec) (*Guest, error) {
	if err := b.removeGuest(ctx, spec.Slot); err != nil {
		return nil, err
	}
	v, ok := b.volumes[spec.Storage]
	if !ok {
		var err error
		if v, err = b.Site.prepareStorage(ctx, spec.Storage); err != nil {
			return nil, fmt.Errorf("set up storage %s: %w", spec.Storage, err)
		}
		b.volumes[spec.Storage] = v
	}
	st, err := b.status(ctx, b.members[0].Name)
	if err != nil {
		return nil, err
	}
	g := &Guest{
		identity: b.Site.identity(spec.Slot), spec: spec, volume: v,
		cloud: b.Image != "" && !spec.Probe && !spec.Container, discarded: true,
	}
	g.ID = g.id
	g.home, g.away = b.Site.guestNodes(st)
	b.guests[spec.Slot] = g
	if err := b.awaitHealthy(ctx, stepTimeout); err != nil {
		return nil, err
	}
	b.Logf("creating %s on %s with its disk on %s", g.Name(), g.home, v.id)
	if err := b.create(ctx, g); err != nil {
		return nil, fmt.Errorf("create %s on %s: %w", g.Name(), g.home, err)
	}
	b.Recorder.setLocation(g, g.home, b.Now())
	g.discarded = false
	return g, b.startEcho(g)
}

// ownerSeenBy returns the node that owns the guest, according to the node observer.
func (b *Testbed) ownerSeenBy(ctx context.Context, observer string, g *Guest) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	row, err := b.API(observer).Guest(ctx, g.ID)
	return row.Node, err
}

// Owner returns the node that owns the guest. All nodes must be up.
func (b *Testbed) Owner(ctx context.Context, g *Guest) (string, error) {
	return b.ownerSeenBy(ctx, g.away, g)
}

// EnableHA makes the guest HA-managed, and waits until it can be recovered. It is idempotent.
func (b *Testbed) EnableHA(ctx context.Context, g *Guest) error {
	return Await(ctx, "HA to manage "+g.Name(), stepTimeout, func(ctx context.Context) error {
		st, err := b.anyAPI().HAStatus(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(st.Services, func(r api.HAResource) bool { return r.SID == g.SID() })
		if i < 0 {
			return cmp.Or(b.anyAPI().HAAdd(ctx, api.HAResource{SID: g.SID(), State: "started"}),
				errors.New("it was just added"))
		}
		if r := st.Services[i]; r.Status != "started" {
			return fmt.Errorf("its status is %s %s", r.Status, r.Reason)
		}
		return nil
	})
}
