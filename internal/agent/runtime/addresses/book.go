// Package addresses collects the MAC and IP addresses of all guests, for lists that are polled.
//
// Configured addresses come from the guests' configurations. Each node observes the rest for its own guests, through
// their guest agents and its neighbor table. Invariants: nothing is queried unless a client asks, and only text that
// parses as an IP address leaves this package. Start reading at [Book.GuestAddresses].
package addresses

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	// listLifetime is how long the address list is cached for all clients of a node.
	listLifetime = 2 * time.Second
	// nodeTimeout is how long the list waits for a node, as the other cluster-wide lists do.
	nodeTimeout = time.Second
)

// BookDeps are the dependencies of [Book].
type BookDeps struct {
	// Guests lists the configurations of all guests, by ID.
	Guests func() []state.Guest
	// Ask requests the addresses that a node has observed; see [Observer.Observed]. It fails for a node that is
	// offline.
	Ask func(ctx context.Context, node string) (map[model.VMID]Observed, error)
}

// Book is the cluster-wide list of guest addresses. It implements api.AddressBook.
type Book struct {
	BookDeps

	mu         sync.Mutex
	rows       []api.GuestAddresses
	built      time.Time
	configured map[model.VMID]configured
}

// configured holds the addresses in one revision of a guest's configuration.
type configured struct {
	revision  int64
	macs, ips []string
	claims    []Claim
}

// NewBook returns a new [Book]. It starts nothing.
func NewBook(d BookDeps) *Book { return &Book{BookDeps: d} }

// GuestAddresses implements api.AddressBook. The guests of a node that does not answer have their configured addresses.
func (b *Book) GuestAddresses(ctx context.Context) []api.GuestAddresses {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.built) < listLifetime {
		return b.rows
	}
	guests := b.Guests()
	// not cancelled, because other clients wait for the same result
	observed := b.askNodes(context.WithoutCancel(ctx), guests)
	rows, parsed := make([]api.GuestAddresses, len(guests)), make(map[model.VMID]configured, len(guests))
	running := map[model.VMID][]Claim{}
	for i, g := range guests {
		c, ok := b.configured[g.ID]
		if !ok || c.revision != g.Revision {
			c = configured{
				revision: g.Revision, macs: macsOf(g.Config), ips: staticIPs(g.Config), claims: claimsOf(g.Config),
			}
		}
		parsed[g.ID] = c
		seen, isRunning := observed[g.Node][g.ID]
		if isRunning {
			running[g.ID] = c.claims
		}
		rows[i] = api.GuestAddresses{
			VMID: g.ID, MACs: c.macs, IPs: slices.Concat(c.ips, seen.Neighbor), Reported: seen.Agent,
		}
	}
	shared := conflicts(running)
	for i := range rows {
		rows[i].Conflicts = shared[rows[i].VMID]
	}
	b.rows, b.configured, b.built = rows, parsed, time.Now()
	return rows
}

// askNodes queries the nodes that have guests, concurrently.
func (b *Book) askNodes(ctx context.Context, guests []state.Guest) map[string]map[model.VMID]Observed {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	out := map[string]map[model.VMID]Observed{}
	for _, g := range guests {
		out[g.Node] = nil
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, node := range slices.Collect(maps.Keys(out)) {
		wg.Go(func() {
			if seen, err := b.Ask(ctx, node); err == nil {
				mu.Lock()
				defer mu.Unlock()
				out[node] = seen
			}
		})
	}
	wg.Wait()
	return out
}

func macsOf(conf *pveconf.Guest) []string {
	var out []string
	for _, nic := range conf.Nets() {
		if nic.MAC != "" {
			out = append(out, nic.MAC)
		}
	}
	return out
}

// staticIPs returns the addresses in the ipconfig options of the NICs that exist.
func staticIPs(conf *pveconf.Guest) []string {
	var texts []string
	for _, c := range conf.CloudInit().Addresses {
		if _, ok := conf.Get("net" + strings.TrimPrefix(c.Key, "ipconfig")); !ok {
			continue
		}
		for _, prefix := range []string{c.IP, c.IP6} {
			address, _, _ := strings.Cut(prefix, "/")
			texts = append(texts, address)
		}
	}
	return reachableIPs(texts)
}

// maxAddresses bounds what one guest adds to the list from one source.
const maxAddresses = 16

// reachableIPs returns the distinct addresses among texts at which a guest can be reached, in canonical form and IPv4
// first. It drops loopback and link-local addresses, and those with an IPv6 zone, which is arbitrary text.
func reachableIPs(texts []string) []string {
	var v4, v6 []string
	for _, text := range texts {
		ip, err := netip.ParseAddr(text)
		if err != nil || ip.Zone() != "" || !ip.IsGlobalUnicast() {
			continue
		}
		list := &v6
		if ip = ip.Unmap(); ip.Is4() {
			list = &v4
		}
		if len(*list) < maxAddresses && !slices.Contains(*list, ip.String()) {
			*list = append(*list, ip.String())
		}
	}
	all := slices.Concat(v4, v6)
	return all[:min(len(all), maxAddresses)]
}
