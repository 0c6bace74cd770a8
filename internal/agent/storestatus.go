package agent

import (
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/nodeconfig"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// storeStatus describes the store of a running member.
func (m *Member) storeStatus(p nodeconfig.Paths) *api.StoreStatus {
	if m.Hybrid == nil {
		return nil
	}
	server := m.Hybrid.Member()
	switch damage := m.Hybrid.Damage(); {
	case damage != "":
		return &api.StoreStatus{State: api.StoreResynchronizing, Problem: damage}
	case m.Hybrid.Suspended():
		return &api.StoreStatus{State: api.StoreNoSpace, Problem: etcd.DiskFull(p.StoreData()).Error()}
	case server == nil:
		return &api.StoreStatus{State: api.StoreOK}
	}
	u := server.Usage()
	s := &api.StoreStatus{State: api.StoreOK, SizeBytes: u.SizeBytes, InUseBytes: u.InUseBytes, QuotaBytes: u.QuotaBytes}
	if u.Alarm {
		s.State = api.StoreFull
		s.Problem = fmt.Sprintf("writes are refused; this node's database has %s, and its limit is %s",
			units.FormatBytes(u.SizeBytes), units.FormatBytes(u.QuotaBytes))
	}
	return s
}

// stoppedStoreStatus returns what keeps the store of a member from starting, or nil. With check it reads the store's
// files, which no agent may be about to open.
func stoppedStoreStatus(p nodeconfig.Paths, check bool) *api.StoreStatus {
	dir := p.StoreData()
	if damage := hybrid.DamageIn(dir); damage != "" {
		return &api.StoreStatus{State: api.StoreResynchronizing, Problem: damage}
	}
	if hybrid.IsClient(dir) {
		return nil
	}
	if check {
		if err := etcd.Check(dir, true); errors.Is(err, etcd.ErrDamaged) {
			return &api.StoreStatus{State: api.StoreResynchronizing, Problem: err.Error()}
		}
	}
	if err := etcd.CheckSpace(dir); err != nil {
		return &api.StoreStatus{State: api.StoreNoSpace, Problem: err.Error()}
	}
	return nil
}

// storeRefusal says why a starting agent waits for its store, or returns nil.
func storeRefusal(p nodeconfig.Paths) error {
	switch s := stoppedStoreStatus(p, false); {
	case s == nil:
		return nil
	case s.State == api.StoreNoSpace:
		return model.Errorf(model.ErrUnavailable, "%s; the agent then continues by itself", s.Problem)
	default:
		return model.Errorf(model.ErrUnavailable, "%s; the node waits for the other nodes to have quorum; if no majority "+
			"of the nodes is intact, run `sauh cluster recover` on one that is, or else `sauh cluster restore FILE` with a backup",
			s.Problem)
	}
}

// storeFacts is the store's status for the doctor.
func storeFacts(s *api.StoreStatus) *core.Complaint {
	if s == nil || s.State == api.StoreOK {
		return nil
	}
	codes := map[string]core.Code{
		api.StoreResynchronizing: core.StoreDamaged, api.StoreNoSpace: core.StoreNoSpace, api.StoreFull: core.StoreFull,
	}
	return &core.Complaint{Code: codes[s.State], Text: s.Problem}
}
