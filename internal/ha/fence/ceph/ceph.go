// Package ceph fences a node with Ceph's OSD blocklist. This covers, that is, stops the writes of, the guests whose
// writable disks are all RBD images in that Ceph cluster.
//
// It runs the ceph and rbd programs, and is not a client library. It does not start or stop guests.
//
// Invariants: entries last ten years, because an expired entry would let a hung QEMU overwrite blocks that the
// recovered guest has written. An entry is removed only once the node's guests are confirmed dead. A guest is covered
// only if every client that has its images open is blocklisted. Start reading at [Blocklist].
package ceph

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// Expiry is the lifetime of an entry in seconds: ten years, longer than any hang.
const Expiry = 315360000

// minRemaining is the remaining lifetime that identifies an entry as Sauh's.
const minRemaining = 5 * 365 * 24 * time.Hour

// parallel is the number of concurrent rbd processes. Each takes about 60 ms.
const parallel = 8

// ErrAddress means that a node has no address that can be blocklisted.
var ErrAddress = errors.New("the node has no address to blocklist")

// ErrUnlistedAddress means that a node connects to Ceph from an address that fencing would not blocklist.
var ErrUnlistedAddress = errors.New("Ceph cannot blocklist the node")

// Config specifies the node to blocklist and how to reach Ceph.
type Config struct {
	Node string
	// Addresses are all IP addresses from which the node can connect to Ceph.
	Addresses []string
	Guests    []fence.Guest
	// Members returns the IP addresses of all nodes, for Test. It may be nil.
	Members func() []string
	// Storages are the storages in storage.cfg that use this Ceph cluster.
	Storages []string
	Conf     string // configuration file
	User     string // without "client."
	// Run runs a program and returns its standard output, like sys.Output. It must honor its context.
	Run func(ctx context.Context, argv ...string) ([]byte, error)
	// Now is the clock for evidence, and Wall the wall clock.
	Now  func() time.Duration
	Wall func() time.Time
	// Profile has the timings from which removeTimeout is derived. The zero value is the default profile.
	Profile lease.Params
}

// Blocklist manages the blocklist entries of one node. It is safe for concurrent use.
type Blocklist struct{ cfg Config }

// New returns a Blocklist without contacting Ceph.
func New(cfg Config) *Blocklist { return &Blocklist{cfg: cfg} }

// Query checks whether the node is already blocklisted. If it is not, the evidence is empty.
func (b *Blocklist) Query(ctx context.Context) (fence.Evidence, error) {
	listed, err := b.blocklisted(ctx)
	if err != nil || !listed {
		return fence.Evidence{}, err
	}
	return b.evidence(ctx)
}

// Fence blocklists all of the node's addresses, verifies that Ceph lists the entries, and then checks which clients
// have the guests' images open. It is idempotent.
func (b *Blocklist) Fence(ctx context.Context) (fence.Evidence, error) {
	addresses, err := b.addresses()
	if err != nil {
		return fence.Evidence{}, err
	}
	listed, err := b.add(ctx, addresses)
	if err == nil && !listed { // Ceph does not extend an existing, shorter entry
		if err := b.forAll(ctx, addresses, "rm"); err != nil {
			return fence.Evidence{}, err
		}
		listed, err = b.add(ctx, addresses)
	}
	if err != nil {
		return fence.Evidence{}, err
	}
	if !listed {
		return fence.Evidence{}, fmt.Errorf("blocklist %s: %w: the entry was accepted but is not listed",
			b.cfg.Node, fence.ErrNotVerified)
	}
	return b.evidence(ctx)
}

// add adds the entries and reports whether Ceph lists them.
func (b *Blocklist) add(ctx context.Context, addresses []netip.Addr) (bool, error) {
	if err := b.forAll(ctx, addresses, "add", strconv.Itoa(Expiry)); err != nil {
		return false, err
	}
	return b.blocklisted(ctx)
}

// forAll runs a blocklist command for all addresses concurrently.
func (b *Blocklist) forAll(ctx context.Context, addresses []netip.Addr, verb string, args ...string) error {
	errs := make([]error, len(addresses))
	var wg sync.WaitGroup
	for i, a := range addresses {
		wg.Go(func() {
			_, errs[i] = b.ceph(ctx, append([]string{"osd", "blocklist", verb, a.String()}, args...)...)
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("blocklist %s: %w", b.cfg.Node, err)
	}
	return nil
}

// Test adds, lists and removes a one-minute entry for a documentation address (RFC 5737). It returns ErrUnlistedAddress
// if the node's guests connect to Ceph from an address that Fence would not blocklist.
func (b *Blocklist) Test(ctx context.Context) error {
	const testAddress = "192.0.2.254:0/1"
	addresses, err := b.addresses()
	if err != nil {
		return err
	}
	if _, err := b.ceph(ctx, "osd", "blocklist", "add", testAddress, "60"); err != nil {
		return err
	}
	entries, err := b.list(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(entries, func(e entry) bool { return e.client == "192.0.2.254:0/1" }) {
		return fmt.Errorf("%w: an entry was accepted but is not listed", fence.ErrNotVerified)
	}
	if _, err := b.ceph(ctx, "osd", "blocklist", "rm", testAddress); err != nil {
		return err
	}
	return b.checkClientAddresses(ctx, addresses)
}

// sampleSize is the number of guests with only unknown client addresses after which checkClientAddresses stops. Each
// check runs a program or two.
const sampleSize = 3

// checkClientAddresses returns ErrUnlistedAddress if guests have their images open, but none from the node's addresses.
// Addresses of other members are ignored, because a guest may just have migrated from one.
func (b *Blocklist) checkClientAddresses(ctx context.Context, addresses []netip.Addr) error {
	var members []string
	if b.cfg.Members != nil {
		members = b.cfg.Members()
	}
	recognized, elsewhere := false, []netip.Addr{}
	for _, g := range b.candidates() {
		clients, err := b.clients(ctx, g)
		if err != nil {
			return err
		}
		recognized = recognized ||
			slices.ContainsFunc(clients, func(ip netip.Addr) bool { return slices.Contains(addresses, ip) })
		if i := slices.IndexFunc(clients, func(ip netip.Addr) bool {
			return !slices.Contains(members, ip.String())
		}); i >= 0 {
			elsewhere = append(elsewhere, clients[i])
		}
		if !recognized && len(elsewhere) == sampleSize {
			break
		}
	}
	if recognized || len(elsewhere) == 0 {
		return nil
	}
	return fmt.Errorf("%w: the guests on %s connect to Ceph from %s, but the node's cluster addresses are %s; "+
		"recovery waits for the lease to expire unless Ceph uses the management or cluster network",
		ErrUnlistedAddress, b.cfg.Node, elsewhere[0], strings.Join(b.cfg.Addresses, " and "))
}

// Release removes the node's long-lived entries. dead must refer to this node. precheck is called right before each
// removal and prevents it by returning an error. This is needed because an entry has no owner: one from a later fencing
// has the same name.
func (b *Blocklist) Release(ctx context.Context, dead fence.Dead, precheck func(context.Context) error) error {
	// Fencing raises a node's epoch (its fencing counter), so 0 cannot be that of a fenced node.
	if dead.Node != b.cfg.Node || dead.Epoch == 0 {
		return fmt.Errorf("release %s: its guests are not confirmed to be stopped", b.cfg.Node)
	}
	addresses, err := b.addresses()
	if err != nil {
		return err
	}
	entries, err := b.list(ctx)
	if err != nil {
		return err
	}
	ours := slices.DeleteFunc(entries, func(e entry) bool {
		return !slices.Contains(addresses, e.ip) || e.until.Sub(b.cfg.Wall()) <= minRemaining
	})
	errs := make([]error, len(ours))
	var wg sync.WaitGroup
	for i, e := range ours { // concurrently: each takes a second on a busy machine
		wg.Go(func() { errs[i] = b.remove(ctx, e, precheck) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// removeTimeout bounds the time from the precheck to the end of an entry's removal. A node that passes the precheck is
// not suspect yet, so the removal ends before any manager can fence that node again.
func removeTimeout(p lease.Params) time.Duration {
	const margin = 250 * time.Millisecond
	return min(p.Stretch(3*time.Second), p.FenceDelay()-p.SuspectAfter()-margin)
}

func (b *Blocklist) remove(ctx context.Context, e entry, precheck func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout(cmp.Or(b.cfg.Profile, lease.DefaultParams())))
	defer cancel()
	err := precheck(ctx)
	if err == nil {
		_, err = b.ceph(ctx, "osd", "blocklist", "rm", e.client)
	}
	if err != nil {
		return fmt.Errorf("release %s: %w", b.cfg.Node, err)
	}
	return nil
}

// blocklisted reports whether every address of the node has a long-lived entry that covers all clients at that address.
func (b *Blocklist) blocklisted(ctx context.Context) (bool, error) {
	addresses, err := b.addresses()
	if err != nil {
		return false, err
	}
	entries, err := b.list(ctx)
	if err != nil {
		return false, err
	}
	for _, a := range addresses {
		coversAddress := func(e entry) bool {
			return e.ip == a && strings.HasSuffix(e.client, ":0/0") && e.until.Sub(b.cfg.Wall()) > minRemaining
		}
		if !slices.ContainsFunc(entries, coversAddress) {
			return false, nil
		}
	}
	return true, nil
}

// evidence lists the guests that the blocklist covers. The node must already be blocklisted. A guest is omitted if a
// client at another address has one of its images open.
func (b *Blocklist) evidence(ctx context.Context) (fence.Evidence, error) {
	at := b.cfg.Now()
	addresses, err := b.addresses()
	if err != nil {
		return fence.Evidence{}, err
	}
	guests := b.candidates()
	covered, errs := make([]bool, len(guests)), make([]error, len(guests))
	slots := make(chan struct{}, parallel)
	var wg sync.WaitGroup
	for i, g := range guests {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			clients, err := b.clients(ctx, g)
			elsewhere := slices.ContainsFunc(clients, func(ip netip.Addr) bool {
				return !slices.Contains(addresses, ip)
			})
			covered[i], errs[i] = err == nil && !elsewhere, err
		})
	}
	wg.Wait()
	r := fence.Blocklisting{At: at, Guests: []model.VMID{}}
	for i, g := range guests {
		if covered[i] {
			r.Guests = append(r.Guests, g.VMID)
		}
	}
	if len(r.Guests) == 0 {
		if err := errors.Join(errs...); err != nil {
			return fence.Evidence{}, fmt.Errorf("list the clients of the images of %s: %w", b.cfg.Node, err)
		}
	}
	return fence.Evidence{Blocklisting: &r}, nil
}

// candidates returns the guests whose writable disks are all in this Ceph cluster.
func (b *Blocklist) candidates() []fence.Guest {
	var out []fence.Guest
	for _, g := range b.cfg.Guests {
		named := !slices.ContainsFunc(g.Disks, func(d fence.Disk) bool {
			return d.Writable && !validImageName(d.Image)
		})
		if named && fence.AllOn(b.cfg.Storages, g.Disks) {
			out = append(out, g)
		}
	}
	return out
}

// validImageName reports whether s has the form "pool/name" and cannot be mistaken for an option.
func validImageName(s string) bool {
	pool, name, ok := strings.Cut(s, "/")
	return ok && pool != "" && name != "" && !strings.HasPrefix(s, "-")
}

// clients returns the addresses that lock or watch the guest's writable images.
func (b *Blocklist) clients(ctx context.Context, g fence.Guest) ([]netip.Addr, error) {
	var out []netip.Addr
	for _, d := range g.Disks {
		if !d.Writable {
			continue
		}
		locks, err := b.rbd(ctx, "lock", "ls", d.Image)
		if err != nil {
			return nil, err
		}
		status, err := b.rbd(ctx, "status", d.Image)
		if err != nil {
			return nil, err
		}
		found, err := addressesIn(locks, status)
		if err != nil {
			return nil, fmt.Errorf("parse the watchers of %s: %w", d.Image, err)
		}
		out = append(out, found...)
	}
	return out, nil
}

// addressesIn extracts the addresses from the output of `rbd lock ls` and `rbd status`.
func addressesIn(locks, status []byte) ([]netip.Addr, error) {
	type client struct {
		Address string `json:"address"`
	}
	var all []client
	if err := json.Unmarshal(locks, &all); err != nil {
		return nil, err
	}
	var watched struct {
		Watchers *[]client `json:"watchers"`
	}
	if err := json.Unmarshal(status, &watched); err != nil {
		return nil, err
	}
	if watched.Watchers == nil {
		return nil, errors.New("the output of `rbd status` has no watchers field")
	}
	var out []netip.Addr
	for _, c := range append(all, *watched.Watchers...) {
		ip, _, err := parseClient(c.Address)
		if err != nil {
			return nil, err
		}
		out = append(out, ip)
	}
	return out, nil
}

// entry is a line of the blocklist.
type entry struct {
	client string // "10.77.0.11:0/4242"
	ip     netip.Addr
	until  time.Time
}

func (b *Blocklist) list(ctx context.Context) ([]entry, error) {
	text, err := b.ceph(ctx, "osd", "blocklist", "ls")
	if err != nil {
		return nil, err
	}
	var raw []struct{ Addr, Until string }
	// Ceph prints a second list, of ranges, after this one.
	if err := json.NewDecoder(bytes.NewReader(text)).Decode(&raw); err != nil {
		return nil, fmt.Errorf("read the blocklist: %w", err)
	}
	var out []entry
	for _, r := range raw {
		ip, client, err := parseClient(r.Addr)
		if err != nil {
			continue // a range; Sauh never adds those
		}
		until, err := time.Parse("2006-01-02T15:04:05.999999-0700", r.Until)
		if err != nil {
			return nil, fmt.Errorf("read the blocklist: %w", err)
		}
		out = append(out, entry{client: client, ip: ip, until: until})
	}
	return out, nil
}

// parseClient parses "10.77.0.11:0/4242", with or without the protocol prefix of newer Ceph versions.
func parseClient(s string) (netip.Addr, string, error) {
	for _, protocol := range []string{"v1:", "v2:", "any:"} {
		s = strings.TrimPrefix(s, protocol)
	}
	host, _, ok := strings.Cut(s, "/")
	at, err := netip.ParseAddrPort(host)
	if !ok || err != nil {
		return netip.Addr{}, "", fmt.Errorf("%q is not a valid client address", s)
	}
	return at.Addr().Unmap(), s, nil
}

func (b *Blocklist) addresses() ([]netip.Addr, error) {
	var out []netip.Addr
	for _, text := range b.cfg.Addresses {
		a, err := netip.ParseAddr(text)
		if err != nil || a.IsLoopback() || a.IsUnspecified() {
			return nil, fmt.Errorf("%w: %q", ErrAddress, text)
		}
		if !slices.Contains(out, a.Unmap()) {
			out = append(out, a.Unmap())
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%w: %s", ErrAddress, b.cfg.Node)
	}
	return out, nil
}

func (b *Blocklist) ceph(ctx context.Context, args ...string) ([]byte, error) {
	return b.cfg.Run(ctx,
		append([]string{"ceph", "--conf", b.cfg.Conf, "--name", "client." + b.cfg.User, "--format", "json"},
			args...)...)
}

func (b *Blocklist) rbd(ctx context.Context, args ...string) ([]byte, error) {
	return b.cfg.Run(ctx,
		append([]string{"rbd", "--conf", b.cfg.Conf, "--id", b.cfg.User, "--format", "json"}, args...)...)
}
