package addresses

import (
	"context"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
)

// peerPath is where other nodes ask for [Observer.Observed].
const peerPath = "guest-addresses"

// RunningGuests returns [ObserverDeps.Running] for a node. The guest agent of a busy guest is not queried, because the
// guest's task may need it.
func RunningGuests(files state.Guests, processes *guest.Table, busy func(model.VMID) bool) func() []Running {
	return func() []Running {
		var out []Running
		snap, running := files.Cache.Snapshot(), processes.List()
		for _, id := range slices.Sorted(maps.Keys(running)) {
			p := running[id]
			f, ok := state.GuestOn(snap, files.Node, id)
			if !ok {
				continue
			}
			g := Running{Guest: f, PID: p.Info().PID}
			if a, ok := p.As[guest.Addresser](); ok {
				g.Query = a.AddressQuery(busy(id))
			}
			out = append(out, g)
		}
		return out
	}
}

// Register serves [Observer.Observed] to other nodes.
func (o *Observer) Register(peers *peer.Client) {
	peers.Handle("peer/"+peerPath, func(context.Context, string, struct{}) (map[model.VMID]Observed, error) {
		return o.Observed(), nil
	})
}

// AskNode returns [BookDeps.Ask] for the node of o.
func (o *Observer) AskNode(
	peers *peer.Client, online func(node string) bool,
) func(context.Context, string) (map[model.VMID]Observed, error) {
	return func(ctx context.Context, node string) (map[model.VMID]Observed, error) {
		switch {
		case node == peers.LocalNode():
			return o.Observed(), nil
		case !online(node):
			return nil, model.Errorf(model.ErrUnavailable, "node %s is offline", node)
		}
		return peers.Call[map[model.VMID]Observed](ctx, node, peerPath, struct{}{})
	}
}
