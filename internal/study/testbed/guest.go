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
	// Probe selects the probe guest even if the study has a cloud image.
	Probe bool
	// Container selects the probe container.
	Container bool
	// Integrity adds a used disk, or in a container a file, for the integrity workload.
	Integrity bool
	// SlowEcho sends the guest fewer echo requests.
	SlowEcho bool
}

// Guest is a running guest and its probes.
type Guest struct {
	identity
	ID         model.VMID
	spec       GuestSpec
	volume     volume
	cloud      bool
	home, away string // the nodes between which it migrates or is replicated
	echo       *echo
	ledger     ledger
	scatter    scatter
	// spent is set if the guest cannot be reused: its ledger is overwritten, or it is being created or removed.
	spent bool
}

// Name is how the journal calls the guest.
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
func (g *Guest) Discard() { g.spent = true }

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
	return 4 * time.Minute // twice the criterion, so that the report can say by how much a recovery missed it
}

// markOf is the name of a study's guests, and the start of the names of its uploads.
func markOf(studyID string) string { return "sauh-study-" + studyID }

func (b *Bed) mark() string { return markOf(b.StudyID) }

// Guest returns a responding guest. It reuses the one in the slot if that fits. twinned selects a probe guest
// for which the caller wants a Twin.
func (b *Bed) Guest(ctx context.Context, spec GuestSpec, twinned bool) (*Guest, error) {
	spec.Probe = twinned || b.Image == ""
	// Memory that a guest has used stays to be copied, so a twin is comparable only if it has done the same work.
	if g := b.guests[spec.Slot]; g != nil && g.spec == spec && !g.spent &&
		(!twinned || b.twin != nil && b.twin.of == g) {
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
func (b *Bed) StartGuest(ctx context.Context, spec GuestSpec) (*Guest, error) {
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
		cloud: b.Image != "" && !spec.Probe && !spec.Container, spent: true,
	}
	g.ID = g.id
	g.home, g.away = b.Site.pair(st)
	b.guests[spec.Slot] = g
	if err := b.awaitHealthy(ctx, stepTimeout); err != nil {
		return nil, err
	}
	b.Logf("creating %s on %s with its disk on %s", g.Name(), g.home, v.id)
	if err := b.create(ctx, g); err != nil {
		return nil, fmt.Errorf("create %s on %s: %w", g.Name(), g.home, err)
	}
	b.Recorder.place(g, g.home, b.Now())
	g.spent = false
	return g, b.startEcho(g)
}

// where returns the node that owns the guest, as witness sees it.
func (b *Bed) where(ctx context.Context, witness string, g *Guest) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	row, err := b.API(witness).Guest(ctx, g.ID)
	return row.Node, err
}

// Where returns the node that owns the guest, while all nodes are up.
func (b *Bed) Where(ctx context.Context, g *Guest) (string, error) { return b.where(ctx, g.away, g) }

// EnableHA makes the guest HA-managed, and waits until it can be recovered. It is idempotent.
func (b *Bed) EnableHA(ctx context.Context, g *Guest) error {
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
