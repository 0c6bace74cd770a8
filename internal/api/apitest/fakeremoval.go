package apitest

import (
	"context"
	"crypto/x509"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

type removalRole struct{ f *Fake }

// orphans are two guests of the removed node n4: one with a replicated local disk, and one on shared storage.
func orphans() []api.OrphanedGuest {
	return []api.OrphanedGuest{
		{
			VMID: 300, Name: "db", Node: "n4", At: Start, Stopped: true,
			LocalDisks: []string{"tank:vm-300-disk-0"}, SharedDisks: []string{}, Replicas: []string{"n2"},
		},
		{
			VMID: 301, Name: "mail", Node: "n4", At: Start,
			LocalDisks: []string{}, SharedDisks: []string{"ceph:vm-301-disk-0"}, Replicas: []string{},
		},
	}
}

func (r removalRole) PlanRemoval(_ context.Context, node string) (api.NodeRemoval, error) {
	plan := api.NodeRemoval{
		Node: node, Guests: orphans(), References: []api.NodeReference{{What: "storage tank", Command: "sauh storage set tank --nodes n2"}},
	}
	for i := range plan.Guests {
		plan.Guests[i].Node, plan.Guests[i].At, plan.Guests[i].Stopped = node, 0, false
	}
	return plan, r.f.fail("Removal.PlanRemoval")
}

func (r removalRole) ForceRemove(ctx context.Context, node string) (string, error) {
	return r.f.task(ctx, "delnode", 0, false), r.f.call("Removal.ForceRemove", "%s", node)
}

func (r removalRole) Orphans(context.Context) ([]api.OrphanedGuest, error) {
	return read(r.f, "Removal.Orphans", func() []api.OrphanedGuest {
		if r.f.NoOrphans {
			return nil
		}
		return orphans()
	})
}

func (r removalRole) RestoreOrphan(ctx context.Context, id model.VMID, q api.RestoreOrphanRequest) (string, error) {
	return r.f.task(ctx, "orphanrestore", id, false), r.f.call("Removal.RestoreOrphan", "%s %+v", id, q)
}

func (r removalRole) DiscardOrphan(_ context.Context, id model.VMID) error {
	return r.f.call("Removal.DiscardOrphan", "%s", id)
}

// RenewCertificate implements api.NodeCertificates.
func (r surroundingsRole) RenewCertificate(context.Context) (*x509.Certificate, error) {
	if err := r.f.call("Certificates.RenewCertificate", ""); err != nil {
		return nil, err
	}
	return r.Certificate()
}
