package membership

import (
	"context"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// upgradePoll is how soon a waiting node notices the last upgrade. A check reads only memory.
const upgradePoll = 100 * time.Millisecond

// checkLevels returns an error if another member may run a release that is too old to work with this one. Each node's
// record states the compatibility level of its release.
func (m *Service) checkLevels() error {
	others := slices.DeleteFunc(m.Roster.Nodes(), func(n model.Node) bool { return n.Name == m.Node })
	if err := ha.CheckLevels(others...); err != nil {
		return fmt.Errorf("node %s waits for an upgrade: %w; upgrade Sauh there and start its agent, or install "+
			"Sauh %s here, and upgrade or remove the other nodes first", m.Node, err, ha.MinRelease)
	}
	return nil
}

// AfterUpgrade calls start at once if all other members are compatible with this release. Otherwise it uses spawn to
// run a goroutine that calls start as soon as they are, unless ctx ends first. The agent (the per-node daemon) must not
// exit instead: nodes that were upgraded together need each other's votes to replace the old compatibility levels in
// their records.
func (m *Service) AfterUpgrade(ctx context.Context, spawn func(func()), start func()) {
	err := m.checkLevels()
	if err == nil {
		start()
		return
	}
	m.Log.Error("the node takes no lease and starts no guests yet", "err", err)
	m.upgradeWait.Store(&err)
	spawn(func() {
		for ; ctx.Err() == nil; wait.Sleep(ctx, upgradePoll) {
			if err := m.checkLevels(); err != nil {
				m.upgradeWait.Store(&err)
				continue
			}
			m.Log.Info("all nodes are upgraded")
			start()
			m.upgradeWait.Store(nil)
			return
		}
	})
}

// AwaitsUpgrade returns why [Service.AfterUpgrade] is still waiting, or nil.
func (m *Service) AwaitsUpgrade() error {
	if err := m.upgradeWait.Load(); err != nil {
		return *err
	}
	return nil
}
