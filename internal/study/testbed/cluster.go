package testbed

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/study/result"
)

// firstID is where the search for an unused guest ID begins, far from those that users count up from 100.
const firstID model.VMID = 9000

// ClusterConfig says how to use the user's own cluster.
type ClusterConfig struct {
	// Login is the client of `sauh login`, and Header authenticates requests to the other nodes.
	Login  *client.Client
	Header http.Header
	// Address is an unused address for the guest, which this machine can reach. Gateway is optional.
	Address netip.Prefix
	Gateway netip.Addr
	Bridge  string
	VLAN    int
	// Storages are those to use; none means all that are shared or ZFS pools. The name of a ZFS pool with
	// result.SyncSuffix selects that pool with a synchronous job.
	Storages []string
	// Node runs the guest and gets the faults; "" is the one with the fewest running guests.
	Node string
	// BMC allows power cuts through the fence devices, and Manual allows asking the operator for faults.
	BMC, Manual bool
	// FenceDevices are those of the cluster. Only root on a node may read them, so the user provides a copy.
	FenceDevices []pveconf.FenceMethod
	Operator     Operator
}

// Operator is the person who runs the study.
type Operator interface {
	// Notify prints a message that requires attention.
	Notify(format string, args ...any)
	Secret(what string) (string, error)
	Confirm(question string) (bool, error)
}

// Cluster is the user's own cluster, which the study reaches only through the API and the BMCs. It never changes the
// cluster's storages or fence devices.
type Cluster struct {
	ClusterConfig
	// UUID identifies the cluster.
	UUID         string
	members      []model.Node
	clients      map[string]*client.Client
	home, away   string
	local        string // the node on which the study itself runs, directly or in a guest, or ""
	withoutLXC   string // home or away, if it cannot run containers
	volumes      []volume
	fenceMethods []string
	bmcs         map[string]pveconf.FenceMethod // by node: tested devices

	testbed        *Testbed
	id             model.VMID
	began          time.Time
	switches       map[string]powerSwitch
	accepted       map[model.VMID]bool // the guests that the operator has agreed to put at risk
	faulty         []string
	manualFault    bool // the operator injected the current fault
	linkCut        bool
	repairTimedOut bool // the last repair timed out waiting for the faulty nodes

	mu     sync.Mutex
	usages map[string]Usage
}

// Connect inspects the cluster, and changes nothing. The caller closes the result.
func Connect(ctx context.Context, config ClusterConfig) (*Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	c := &Cluster{ClusterConfig: config, clients: map[string]*client.Client{}, usages: map[string]Usage{}}
	for _, step := range []func(context.Context) error{
		c.findNodes, c.chooseNodes, c.findLXC, c.chooseStorages, c.findFenceDevices,
	} {
		if err := step(ctx); err != nil {
			c.Close()
			return nil, err
		}
	}
	return c, nil
}

// Close closes the connections to the nodes.
func (c *Cluster) Close() {
	for _, cl := range c.clients {
		cl.Close()
	}
}

// findNodes connects to every node, trusting the certificates that the logged-in node names.
func (c *Cluster) findNodes(ctx context.Context) error {
	st, err := c.Login.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	if err := provision.CheckCluster(st, len(st.Nodes)); err != nil {
		return fmt.Errorf("the study requires a healthy cluster, but %w; run `sauh cluster status`", err)
	}
	c.UUID = st.UUID
	own, _ := net.InterfaceAddrs() // without them, the study is assumed not to run on a node
	for _, n := range st.Nodes {
		sum, err := hex.DecodeString(n.Certificate)
		if err != nil || len(sum) == 0 {
			return fmt.Errorf("node %s has not published its certificate: check that its agent runs", n.Name)
		}
		url := "https://" + net.JoinHostPort(n.Mgmt, strconv.Itoa(lab.APIPort))
		fingerprint := strings.ReplaceAll(fmt.Sprintf("% X", sum), " ", ":")
		c.clients[n.Name] = client.New(client.Options{URL: url, Fingerprint: fingerprint, Header: c.Header})
		timeoutCtx, cancel := context.WithTimeout(ctx, quorumTimeout)
		_, err = c.clients[n.Name].NodeInfo(timeoutCtx, client.LocalNode)
		cancel()
		if err != nil {
			return fmt.Errorf("query node %s at %s: %w; run the study as an administrator, on a machine that reaches "+
				"the management address of every node", n.Name, url, err)
		}
		if slices.ContainsFunc(own, func(a net.Addr) bool { return strings.HasPrefix(a.String(), n.Mgmt+"/") }) {
			c.local = n.Name
		}
		c.members = append(c.members, n.Node)
	}
	return nil
}

// hostOf returns the node of the running guest that has one of these NICs, or "".
func hostOf(
	nics []net.Interface, guests []model.Guest, config func(model.Guest) (api.GuestConfig, error),
) (string, error) {
	for _, g := range guests {
		if g.Status != "running" {
			continue
		}
		conf, err := config(g)
		if err != nil {
			return "", fmt.Errorf("read the configuration of guest %s: %w", g.VMID, err)
		}
		for key, value := range conf.Values {
			if strings.HasPrefix(key, "net") && slices.ContainsFunc(nics, func(n net.Interface) bool {
				return len(n.HardwareAddr) > 0 && strings.Contains(strings.ToLower(value), "="+n.HardwareAddr.String())
			}) {
				return g.Node, nil
			}
		}
	}
	return "", nil
}

// chooseNodes picks the two nodes with the fewest running guests: home, which gets the guest and the faults, and away.
func (c *Cluster) chooseNodes(ctx context.Context) error {
	guests, err := c.Login.Guests(ctx)
	if err != nil {
		return err
	}
	if c.local == "" && (c.BMC || c.Manual) {
		own, _ := net.Interfaces() // without them, the study is assumed not to run in a guest
		c.local, err = hostOf(own, guests, func(g model.Guest) (api.GuestConfig, error) {
			return c.Login.For(g.Kind()).StoredConfig(ctx, g.Node, g.VMID)
		})
		if err != nil {
			return err
		}
	}
	load := map[string]int{c.local: len(guests) + 1}
	for _, g := range guests {
		if g.Status == "running" {
			load[g.Node]++
		}
	}
	var hosts []string
	for _, n := range slices.Backward(c.members) {
		if !n.Witness {
			hosts = append(hosts, n.Name)
		}
	}
	slices.SortStableFunc(hosts, func(a, b string) int { return load[a] - load[b] })
	if len(hosts) < 2 {
		return errors.New(
			"the study requires two nodes that can run guests: add a node, or omit --cluster to use the lab",
		)
	}
	c.home = cmp.Or(c.Node, hosts[0])
	if !slices.Contains(hosts, c.home) {
		return model.Invalidf("node", "%q is not a node that runs guests: use %s",
			c.Node, strings.Join(slices.Sorted(slices.Values(hosts)), ", "))
	}
	if c.home == c.local && (c.BMC || c.Manual) {
		return model.Invalidf("node", "the study itself runs on %s: choose another node, or run it on another machine",
			c.home)
	}
	c.away = slices.DeleteFunc(hosts, func(n string) bool { return n == c.home })[0]
	for _, n := range []string{c.home, c.away} {
		all, err := c.api(n).Interfaces(ctx, n)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(all, func(i client.Interface) bool {
			return i["iface"] == c.Bridge && i["type"] == "bridge"
		}) {
			return model.Invalidf("bridge", "node %s has no bridge %q: choose one from `sauh node network list %s`",
				n, c.Bridge, n)
		}
	}
	return nil
}

func holds(s api.StorageInfo, content string) bool {
	return s.Active && slices.Contains(strings.Split(s.Content, ","), content)
}

// chooseStorages picks from those that hold disks and are active on both nodes. Shared ones come first.
func (c *Cluster) chooseStorages(ctx context.Context) error {
	all, homeErr := c.api(c.home).Storages(ctx, c.home)
	awayStorages, awayErr := c.api(c.away).Storages(ctx, c.away)
	if err := cmp.Or(homeErr, awayErr); err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(s api.StorageInfo) bool { return holds(s, storage.Import) })
	if i < 0 {
		return fmt.Errorf("no storage on %s accepts uploaded disk images: add the content type import to a directory "+
			"storage, for example with `sauh storage set NAME --content images,iso,import`", c.home)
	}
	staging, templates := all[i].Storage, ""
	if i = slices.IndexFunc(all, func(s api.StorageInfo) bool { return holds(s, storage.Template) }); i >= 0 {
		templates = all[i].Storage
	}
	var usable []string
	for _, s := range all {
		other := slices.IndexFunc(awayStorages, func(o api.StorageInfo) bool {
			return o.Storage == s.Storage && o.Active
		})
		if !holds(s, storage.Images) || other < 0 {
			continue
		}
		usable = append(usable, s.Storage)
		v := volume{
			id: s.Storage, uploadStorage: staging, templateStorage: templates,
			allowsContainers: holds(s, storage.RootDir),
			Name:             s.Storage, Type: s.Type, Shared: s.Shared, Replicated: s.Type ==
				"zfspool", Options: publicOptions(s.Keys),
		}
		v.freeBytes = min(s.Available, awayStorages[other].Available)
		if slices.Contains(c.ClusterConfig.Storages, s.Storage) || c.ClusterConfig.Storages == nil &&
			(v.Shared || v.Replicated) {
			c.volumes = append(c.volumes, v)
		}
		v.Name, v.Synchronous = v.Name+result.SyncSuffix, true
		if v.Replicated && !slices.ContainsFunc(all, func(o api.StorageInfo) bool { return o.Storage == v.Name }) {
			if usable = append(usable, v.Name); slices.Contains(c.ClusterConfig.Storages, v.Name) {
				c.volumes = append(c.volumes, v)
			}
		}
	}
	for _, name := range c.ClusterConfig.Storages {
		if !slices.Contains(usable, name) {
			return model.Invalidf("storage", "%q is not an active storage for disks on both %s and %s: use %s",
				name, c.home, c.away, cmp.Or(strings.Join(usable, ", "), "`sauh storage add` to add one"))
		}
	}
	if len(c.volumes) == 0 {
		return fmt.Errorf(
			"%s and %s have no shared storage or ZFS pool for disks: add one, or name a local storage with --storage",
			c.home, c.away,
		)
	}
	rank := func(v volume) int { return slices.Index([]bool{v.Shared, v.Replicated, true}, true) }
	slices.SortStableFunc(c.volumes, func(a, b volume) int { return rank(a) - rank(b) })
	return nil
}

// Storages implements Site.
func (c *Cluster) Storages() []result.Storage {
	var all []result.Storage
	for _, v := range c.volumes {
		all = append(all, v.Storage)
	}
	return all
}

// FenceMethods implements Site.
func (c *Cluster) FenceMethods() []string { return []string{result.FenceConfigured} }

func (c *Cluster) start(_ context.Context, b *Testbed) ([]model.Node, error) {
	c.testbed, c.began = b, time.Now()
	return c.members, nil
}

func (c *Cluster) stop(context.Context) error { return nil }

func (c *Cluster) api(node string) *client.Client { return c.clients[node] }

func (c *Cluster) command(ctx context.Context, args ...string) *exec.Cmd {
	self, _ := os.Executable() // after an error the path is empty, and running the command fails
	return exec.CommandContext(ctx, self, args...)
}

func (c *Cluster) dial(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp4", address)
}

// usage integrates the CPU load that the node reports for the time since the previous request.
func (c *Cluster) usage(ctx context.Context, node string) (Usage, error) {
	info, err := c.api(node).NodeInfo(ctx, client.LocalNode)
	if err != nil {
		return Usage{}, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	u, now := c.usages[node], c.testbed.Now()
	u.CPU += time.Duration(info.CPU * float64(info.CPUs) * float64(now-u.At))
	u.At, u.MemoryBytes = now, info.MemoryUsed
	c.usages[node] = u
	return u, nil
}

// saveLogs writes each node's journal since the start.
func (c *Cluster) saveLogs(ctx context.Context, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	errs := []error{os.MkdirAll(dir, 0o755)}
	for _, n := range c.members {
		lines, _, err := c.api(n.Name).Journal(ctx, n.Name, api.JournalQuery{
			Since: c.began.Add(-time.Minute), Limit: api.MaxJournalEntries,
		})
		if err == nil {
			err = os.WriteFile(freeName(filepath.Join(dir, filepath.Base(n.Name)+".log")),
				[]byte(strings.Join(lines, "\n")+"\n"), 0o600)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (c *Cluster) prepareStorage(_ context.Context, name string) (volume, error) {
	return c.volumes[slices.IndexFunc(c.volumes, func(v volume) bool { return v.Name == name })], nil
}

// checkAddressAndPickID checks that the guest's address is unused, and finds an ID that has neither a guest nor a
// volume.
func (c *Cluster) checkAddressAndPickID(ctx context.Context) error {
	out, err := exec.CommandContext(ctx, "ping", "-c2", "-i0.2", "-W1", c.Address.Addr().String()).CombinedOutput()
	if err == nil {
		return model.Invalidf("address", "%s responds to ping, so it is in use: choose an unused address",
			c.Address.Addr())
	}
	if exit, ran := errors.AsType[*exec.ExitError](err); !ran || exit.ExitCode() != 1 { // 1 means no reply
		return fmt.Errorf("check that %s is unused: %w: %s; install ping, and check the route to that address",
			c.Address.Addr(), err, strings.TrimSpace(string(out)))
	}
	guests, err := c.Login.Guests(ctx)
	if err != nil {
		return err
	}
	used := map[model.VMID]bool{}
	for _, g := range guests {
		used[g.VMID] = true
	}
	for _, n := range c.members {
		for _, v := range c.volumes {
			all, err := volumesOn(ctx, c.api(n.Name), n.Name, v.id)
			if err != nil {
				return fmt.Errorf("list the volumes of %s on %s: %w", v.id, n.Name, err)
			}
			for _, v := range all {
				used[v.VMID] = true
			}
		}
	}
	for c.id = firstID; used[c.id]; c.id++ {
	}
	return nil
}

func (c *Cluster) identity(int) identity {
	i := identity{id: c.id, address: c.Address, gateway: c.Gateway, network: "bridge=" + c.Bridge}
	if c.VLAN != 0 {
		i.network += ",tag=" + strconv.Itoa(c.VLAN)
	}
	return i
}

func (c *Cluster) guestNodes(api.ClusterStatus) (home, away string) { return c.home, c.away }
