package network

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// nicIDs are the IDs of the NICs in the installed rules.
type nicIDs struct {
	byIdentity map[string]firewall.NICID // nil until they were read from the kernel
}

// load reads the IDs from the rules that were installed before this process started.
func (n *nicIDs) load(ctx context.Context) error {
	if n.byIdentity != nil {
		return nil
	}
	tables, err := sys.Output(ctx, "nft", "list", "tables", "bridge")
	if err != nil {
		return nftError(err)
	}
	if !strings.Contains(string(tables), " "+firewall.Table+"\n") {
		n.byIdentity = map[string]firewall.NICID{}
		return nil
	}
	listing, err := sys.Output(ctx, "nft", "list", "maps", "bridge")
	if err != nil {
		return err
	}
	n.byIdentity = firewall.ParseIDs(string(listing))
	return nil
}

// assign returns a copy of guests in which every NIC has an ID, and these IDs. NICs in the installed rules keep theirs.
func (n *nicIDs) assign(guests []firewall.Guest) ([]firewall.Guest, map[string]firewall.NICID, error) {
	used := map[firewall.NICID]bool{}
	for _, id := range n.byIdentity {
		used[id] = true
	}
	next := map[string]firewall.NICID{}
	guests = slices.Clone(guests)
	for i := range guests {
		g := &guests[i]
		g.NICs = slices.Clone(g.NICs)
		for j, c := range g.NICs {
			id, ok := n.byIdentity[c.Identity()]
			if !ok {
				var err error
				if id, err = freshID(used); err != nil {
					return nil, nil, err
				}
			}
			g.NICs[j].ID, next[c.Identity()], used[id] = id, id, true
		}
	}
	return guests, next, nil
}

// freshID returns an ID that no NIC and no connection has. The choice is random so that it rarely hits the ID of a NIC
// that has just migrated away, whose connections with the remaining guests would be deleted.
func freshID(used map[firewall.NICID]bool) (firewall.NICID, error) {
	const count = int(firewall.LastNICID-firewall.FirstNICID) + 1
	start := rand.IntN(count)
	for i := range count {
		if id := firewall.FirstNICID + firewall.NICID((start+i)%count); !used[id] {
			return id, deleteConnections(id)
		}
	}
	return 0, model.Errorf(model.ErrUnavailable,
		"a node can filter at most %d NICs; migrate guests to another node", count)
}

// deleteConnections deletes the conntrack entries that carry an ID.
func deleteConnections(id firewall.NICID) error {
	const ctaMarkMask = 21 // CTA_MARK_MASK
	for _, m := range id.Marks() {
		req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_DELETE, unix.NLM_F_ACK)
		req.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_UNSPEC, Version: nl.NFNETLINK_V0})
		req.AddData(nl.NewRtAttr(nl.CTA_MARK, binary.BigEndian.AppendUint32(nil, m.Value)))
		req.AddData(nl.NewRtAttr(ctaMarkMask, binary.BigEndian.AppendUint32(nil, m.Mask)))
		if _, err := req.Execute(unix.NETLINK_NETFILTER, 0); err != nil {
			return fmt.Errorf("delete stale connections, which requires the nf_conntrack_netlink module: %w", err)
		}
	}
	return nil
}
