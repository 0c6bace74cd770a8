package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Filter maintains the firewall of guests' NICs in the nftables tables named [firewall.Table]. The zero value is ready
// to use.
type Filter struct {
	mu sync.Mutex
	table
	tracking *firewall.Tracking
	ids      nicIDs
}

// recheckInterval is how long Set assumes that its tables still exist. A restart of the nftables service removes them.
const recheckInterval = 10 * time.Second

// nftTimeout exceeds the time to load the largest rulesets. A guest's start waits for that.
const nftTimeout = 30 * time.Second

// Set makes the kernel filter exactly these guests' NICs, by the cluster's rules and their own. The files must have
// passed [firewall.Check]. The change is atomic: each packet sees the old rules or the new ones. NICs and bridges need
// not exist yet. Set is idempotent and safe for concurrent use. If it fails, the previous rules stay in force. It
// returns model.ErrUnavailable if the node cannot filter.
func (f *Filter) Set(ctx context.Context, cluster *firewall.File, guests []firewall.Guest) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, nftTimeout)
	defer cancel()
	if err := f.apply(ctx, cluster, firewall.Filtered(cluster, guests)); err != nil {
		return fmt.Errorf("apply firewall rules to guest NICs: %w", err)
	}
	return nil
}

func (f *Filter) apply(ctx context.Context, cluster *firewall.File, guests []firewall.Guest) error {
	text, ids := "", map[string]firewall.NICID{}
	if len(guests) > 0 {
		err := f.track(ctx, guests)
		if err == nil {
			err = f.ids.load(ctx)
		}
		if err == nil {
			guests, ids, err = f.ids.assign(guests)
		}
		if err != nil {
			return err
		}
		text = firewall.Ruleset(cluster, guests, *f.tracking)
	}
	if err := f.ensure(ctx, firewall.Table, text, firewall.Ruleset(cluster, nil, firewall.InBridge)); err != nil {
		return err
	}
	f.ids.byIdentity = ids
	return nil
}

// NodeFilter keeps the node's own firewall in the table [firewall.NodeTable]. The zero value is ready.
type NodeFilter struct {
	mu sync.Mutex
	table
}

// Set replaces the node's rules in one step. The files must have passed [firewall.Check]. If it fails, the previous
// rules stay in force. Errors: model.ErrUnavailable if nft is not installed.
func (f *NodeFilter) Set(ctx context.Context, cluster *firewall.File, node firewall.Node) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, nftTimeout)
	defer cancel()
	text, none := "", firewall.NodeRuleset(&firewall.File{}, firewall.Node{})
	if firewall.NodeFiltered(cluster, node.File) {
		text = firewall.NodeRuleset(cluster, node)
	}
	if err := f.ensure(ctx, firewall.NodeTable, text, none); err != nil {
		return fmt.Errorf("apply the node's firewall rules: %w", err)
	}
	return nil
}

// ClearNodeFilter removes the node's rules, if it has any.
func ClearNodeFilter(ctx context.Context) error {
	return new(NodeFilter).Set(ctx, &firewall.File{}, firewall.Node{})
}

// LocalNetworks returns the networks of the interfaces that have the given addresses.
func LocalNetworks(addresses ...string) ([]netip.Prefix, error) {
	all, err := net.InterfaceAddrs()
	var out []netip.Prefix
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil && slices.Contains(addresses, p.Addr().String()) {
			out = append(out, p.Masked())
		}
	}
	return out, err
}

// table remembers the ruleset that was last installed in an nftables table.
type table struct {
	installed string
	seen      time.Time // when the kernel was last known to have that ruleset
}

// ensure installs text, unless it is in force already. If text is empty, it runs the ruleset remove instead.
func (t *table) ensure(ctx context.Context, name, text, remove string) error {
	if text == t.installed && !t.seen.IsZero() && (text == "" || time.Since(t.seen) < recheckInterval) {
		return nil
	}
	tables, err := sys.Output(ctx, "nft", "list", "tables")
	exists := strings.Contains(string(tables), " "+name+"\n")
	switch {
	case text == "" && !exists: // nft need not be installed
	case err != nil:
		return nftError(err)
	case text == t.installed && text != "" && exists:
	default:
		if err := nft(ctx, cmp.Or(text, remove)); err != nil {
			return err
		}
	}
	t.installed, t.seen = text, time.Now()
	return nil
}

// Table keeps one nftables table. The zero value is ready. It is not safe for concurrent use.
type Table struct{ table }

// Ensure replaces the table's contents in one step, unless they are in force already. An empty body removes the table.
func (t *Table) Ensure(ctx context.Context, family, name, body string) error {
	text, remove := "", fmt.Sprintf("table %s %s\ndelete table %[1]s %[2]s\n", family, name)
	if body != "" {
		text = fmt.Sprintf("%stable %s %s {\n%s}\n", remove, family, name, body)
	}
	return t.ensure(ctx, name, text, remove)
}

func nftError(err error) error {
	if errors.Is(err, sys.ErrNoProgram) {
		return model.Errorf(model.ErrUnavailable, "nft is not installed on this node: run `apt install nftables`")
	}
	return err
}

// track enables connection tracking for the guests.
func (f *Filter) track(ctx context.Context, guests []firewall.Guest) error {
	if f.tracking == nil {
		t, err := detectTracking(ctx)
		if err != nil {
			return err
		}
		f.tracking = &t
	}
	// A guest that migrates back continues connections for which this node's conntrack state is outdated.
	if err := enableSysctl("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal"); err != nil ||
		*f.tracking == firewall.InBridge {
		return err
	}
	return enableBridgeNetfilter(ctx, guests)
}

// enableSysctl sets a kernel setting to 1, if it exists.
func enableSysctl(path string) error {
	if now, err := os.ReadFile(path); errors.Is(err, fs.ErrNotExist) ||
		err == nil && strings.TrimSpace(string(now)) == "1" {
		return nil
	}
	return os.WriteFile(path, []byte("1"), 0)
}

// nft loads a ruleset, or only checks it with the option "-c".
func nft(ctx context.Context, text string, options ...string) error {
	file, err := os.CreateTemp("", "sauh-*.nft")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(file.Name()) }()
	_, err = file.WriteString(text)
	if err = errors.Join(err, file.Close()); err != nil {
		return err
	}
	_, err = sys.Output(ctx, append(append([]string{"nft"}, options...), "-f", file.Name())...)
	return nftError(err)
}

// detectTracking detects how the kernel can track bridged connections, by checking a rule that is never installed.
func detectTracking(ctx context.Context) (firewall.Tracking, error) {
	_, _ = sys.Output(ctx, "modprobe", "-q", "nf_conntrack_bridge") // the module may be built in or missing
	const probe = "table bridge sauh-asks {\n\tchain c {\n\t\ttype filter hook prerouting priority 10;\n\t\t%s\n" +
		"\t}\n}\n"
	if err := nft(ctx, fmt.Sprintf(probe, "accept"), "-c"); err != nil {
		return 0, err
	}
	if nft(ctx, fmt.Sprintf(probe, "ct state new accept"), "-c") == nil {
		return firewall.InBridge, nil
	}
	if _, err := os.Stat(bridgeSettings + "bridge-nf-call-iptables"); err != nil {
		return 0, model.Errorf(model.ErrUnavailable,
			"the kernel does not support connection tracking on bridges: load the nf_conntrack_bridge module")
	}
	return firewall.ByMark, nil
}

const bridgeSettings = "/proc/sys/net/bridge/"

// enableBridgeNetfilter passes the packets of the guests' bridges, and of no others, through the IP netfilter hooks.
func enableBridgeNetfilter(ctx context.Context, guests []firewall.Guest) error {
	done := map[string]bool{}
	for _, g := range guests {
		for _, c := range g.NICs {
			if c.Tagged {
				if err := enableSysctl(bridgeSettings + "bridge-nf-filter-vlan-tagged"); err != nil {
					return err
				}
			}
			if done[c.Bridge] {
				continue
			}
			done[c.Bridge] = true
			link, err := find(ctx, c.Bridge)
			if err != nil {
				return err
			}
			if link == nil {
				continue // a guest that needs it cannot start
			}
			req := nl.NewNetlinkRequest(unix.RTM_NEWLINK, unix.NLM_F_ACK)
			msg := nl.NewIfInfomsg(unix.AF_UNSPEC)
			msg.Index = int32(link.Attrs().Index)
			req.AddData(msg)
			info := nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
			info.AddRtAttr(nl.IFLA_INFO_KIND, nl.NonZeroTerminated("bridge"))
			data := info.AddRtAttr(nl.IFLA_INFO_DATA, nil)
			data.AddRtAttr(nl.IFLA_BR_NF_CALL_IPTABLES, []byte{1})
			data.AddRtAttr(nl.IFLA_BR_NF_CALL_IP6TABLES, []byte{1})
			req.AddData(info)
			if _, err := req.Execute(unix.NETLINK_ROUTE, 0); err != nil {
				return fmt.Errorf("enable connection tracking on bridge %s: %w", c.Bridge, err)
			}
		}
	}
	return nil
}
