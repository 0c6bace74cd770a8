package agent

import (
	"context"

	"sauh.dev/sauh/internal/agent/hostinfo"
	"sauh.dev/sauh/internal/agent/peer"
	"sauh.dev/sauh/internal/agent/sdnadmin"
	"sauh.dev/sauh/internal/api"
)

// wireSDN creates the component that changes the configuration of guest networks.
func (m *Member) wireSDN(a *Agent) {
	const path = "interfaces"
	local := hostinfo.Settings{}.Interfaces
	peer.Handle(m.Peers, "peer/"+path, func(ctx context.Context, _ string, _ struct{}) ([]api.Interface, error) {
		return local(ctx)
	})
	m.SDN = sdnadmin.New(sdnadmin.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Mirror: m.Mirror, Tasks: a.Tasks, Online: m.Liveness.Online,
		Interfaces: func(ctx context.Context, node string) ([]api.Interface, error) {
			if node == m.Name {
				return local(ctx)
			}
			return peer.Call[[]api.Interface](ctx, m.Peers, node, path, struct{}{})
		},
	})
}
