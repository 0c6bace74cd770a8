package migration

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	// networkPath asks whether a node lacks an address in a network.
	networkPath = "migrate/network"
	// networkTimeout bounds those requests.
	networkTimeout = 2 * time.Second
)

// Network checks that the nodes have addresses in the migration network.
type Network struct {
	Node   string
	Roster state.Roster
	Peers  *peer.Client
	Online func(node string) bool
}

// Register serves the requests of other nodes.
func (n Network) Register(p *peer.Client) {
	p.Handle("peer/"+networkPath, func(_ context.Context, _, network string) (bool, error) {
		return n.lacksAddress(network), nil
	})
}

func (n Network) lacksAddress(network string) bool {
	_, err := addressIn(n.Node, network)
	return errors.Is(err, model.ErrUnavailable)
}

// Check refuses the migration network of d if a node that runs guests has no address in it. A node that does not
// respond, or whose release does not know the request, passes.
func (n Network) Check(ctx context.Context, d pveconf.Datacenter) error {
	wanted, _ := d.Migration() // an invalid setting is reported elsewhere
	if wanted.Network == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, networkTimeout)
	defer cancel()
	hosts := n.Roster.Hosts()
	lacking := make([]string, len(hosts))
	var wg sync.WaitGroup
	for i, host := range hosts {
		wg.Go(func() {
			var lacks bool
			if host.Name == n.Node {
				lacks = n.lacksAddress(wanted.Network)
			} else if n.Online(host.Name) {
				lacks, _ = n.Peers.Call[bool](ctx, host.Name, networkPath, wanted.Network)
			}
			if lacks {
				lacking[i] = host.Name
			}
		})
	}
	wg.Wait()
	if lacking = slices.DeleteFunc(lacking, func(name string) bool { return name == "" }); len(lacking) == 0 {
		return nil
	}
	return model.Invalidf("migration", "there is no address in %s on %s; give each node one, or choose another network",
		wanted.Network, strings.Join(lacking, ", "))
}

// Complaints reports, for `sauh doctor`, that this node has no address in the configured migration network.
func (n Network) Complaints() []doctor.Issue {
	wanted, _ := state.DatacenterIn(n.Roster.Cache.Snapshot()).Migration() // an invalid setting is reported elsewhere
	if wanted.Network == "" || n.Roster.IsWitness(n.Node) || !n.lacksAddress(wanted.Network) {
		return nil
	}
	return []doctor.Issue{{Code: doctor.MigrationNetwork, Text: "no address in " + wanted.Network}}
}
