package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Filter keeps what guests' cards let through as it is wanted, in nftables' tables called [firewall.Table]. The zero value is ready.
type Filter struct {
	mu       sync.Mutex
	set      string    // what the kernel was given last
	seen     time.Time // when that was there still, or nothing was and nothing is wanted
	tracking *firewall.Tracking
}

// lookAgain is how long Set believes that nobody else has taken the tables away, as a restart of the service nftables does.
const lookAgain = 10 * time.Second

// nftPatience is more than the largest rulesets take: whoever starts a guest waits for it.
const nftPatience = 30 * time.Second

// Set makes the kernel filter the guests' cards, and no others, by both files, which must have passed [firewall.Check]. It
// is one step: each packet meets the old rules or the new ones. Cards and bridges need not exist yet. Set is idempotent and may be called from several
// goroutines; when it fails, what was in force stays. Errors: model.ErrUnavailable if the node cannot filter.
func (f *Filter) Set(ctx context.Context, cluster *firewall.File, guests []firewall.Guest) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, nftPatience)
	defer cancel()
	if err := f.apply(ctx, cluster, firewall.Filtered(cluster, guests)); err != nil {
		return fmt.Errorf("apply firewall rules to guest NICs: %w", err)
	}
	return nil
}

func (f *Filter) apply(ctx context.Context, cluster *firewall.File, guests []firewall.Guest) error {
	text := ""
	if len(guests) > 0 {
		if err := f.track(ctx, guests); err != nil {
			return err
		}
		text = firewall.Ruleset(cluster, guests, *f.tracking)
	}
	if text == f.set && !f.seen.IsZero() && (text == "" || time.Since(f.seen) < lookAgain) {
		return nil
	}
	there, err := tableThere(ctx)
	switch {
	case text == "" && !there: // nor need it be possible
	case err != nil:
		return err
	case text == f.set && there:
	default:
		if err := nft(ctx, firewall.Ruleset(cluster, guests, *cmp.Or(f.tracking, new(firewall.Tracking)))); err != nil {
			return err
		}
	}
	f.set, f.seen = text, time.Now()
	return nil
}

func tableThere(ctx context.Context) (bool, error) {
	out, err := sys.Output(ctx, "nft", "list", "tables")
	return strings.Contains(string(out), " "+firewall.Table+"\n"), nftError(err)
}

func nftError(err error) error {
	if errors.Is(err, sys.ErrNoProgram) {
		return model.Errorf(model.ErrUnavailable, "nft is not installed on this node: run `apt install nftables`")
	}
	return err
}

// track has the kernel follow the guests' connections.
func (f *Filter) track(ctx context.Context, guests []firewall.Guest) error {
	if f.tracking == nil {
		t, err := tracking(ctx)
		if err != nil {
			return err
		}
		f.tracking = &t
	}
	// A guest that comes back goes on with connections of which this node knows an old state.
	if err := setting("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal"); err != nil || *f.tracking == firewall.InBridge {
		return err
	}
	return showRouting(ctx, guests)
}

// setting switches one of the kernel's on, if it has that.
func setting(path string) error {
	if now, err := os.ReadFile(path); errors.Is(err, fs.ErrNotExist) || err == nil && strings.TrimSpace(string(now)) == "1" {
		return nil
	}
	return os.WriteFile(path, []byte("1"), 0)
}

// nft gives a ruleset to the kernel, or has it judged with "-c".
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

// tracking finds out what the kernel can do, by asking it for a rule that is never in force.
func tracking(ctx context.Context) (firewall.Tracking, error) {
	_, _ = sys.Output(ctx, "modprobe", "-q", "nf_conntrack_bridge") // a kernel may have it, have it built in, or not
	const ask = "table bridge sauh-asks {\n\tchain c {\n\t\ttype filter hook prerouting priority 10;\n\t\t%s\n\t}\n}\n"
	if err := nft(ctx, fmt.Sprintf(ask, "accept"), "-c"); err != nil {
		return 0, err
	}
	if nft(ctx, fmt.Sprintf(ask, "ct state new accept"), "-c") == nil {
		return firewall.InBridge, nil
	}
	if _, err := os.Stat(bridgeSettings + "bridge-nf-call-iptables"); err != nil {
		return 0, model.Errorf(model.ErrUnavailable, "the kernel does not support connection tracking on bridges: load the nf_conntrack_bridge module")
	}
	return firewall.ByMark, nil
}

const bridgeSettings = "/proc/sys/net/bridge/"

// showRouting has the kernel look at the packets of the guests' bridges as if it routed them, and at no other bridge's.
func showRouting(ctx context.Context, guests []firewall.Guest) error {
	done := map[string]bool{}
	for _, g := range guests {
		for _, c := range g.Cards {
			if c.Tagged {
				if err := setting(bridgeSettings + "bridge-nf-filter-vlan-tagged"); err != nil {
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
				continue // a guest that needs it does not start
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
