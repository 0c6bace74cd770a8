package launch

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/storage"
)

// listTimeout keeps a hung storage on one node from holding up the choice of another.
const listTimeout = 10 * time.Second

func forbidden(format string, args ...any) error {
	return model.Errorf(model.ErrForbidden, format, args...)
}

// choosePool takes the first pool in which the caller may create guests, unless the caller may create them without a
// pool.
func (h *Handler) choosePool(r *request) error {
	const allocate = "VM.Allocate"
	needsNoPool := r.Caller.On("/vms")[allocate] || r.Args.Has("vmid") && r.Caller.Has(rest.GuestPath(r.Call), allocate)
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return err
	}
	if r.pool, r.poolOfNetwork = r.Args["pool"], db.PoolOfNetwork; r.pool == "" && needsNoPool {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(db.Pools)) {
		if r.pool == "" && r.Caller.Has("/pool/"+name, allocate) {
			r.pool = name
		}
	}
	if r.pool == "" {
		return forbidden("Permission check failed (/vms or a pool, %s); ask an administrator for the role PVEVMAdmin "+
			"on a pool", allocate)
	}
	if err := r.Caller.Need("/pool/"+r.pool, allocate); err != nil && !needsNoPool {
		return err
	}
	pool, err := db.Pool(r.pool)
	if err == nil {
		r.poolStorages = pool.Storages
	}
	return err
}

// trueFirst orders true before false.
func trueFirst(a, b bool) int {
	if a == b {
		return 0
	} else if a {
		return -1
	}
	return 1
}

// usableStorages lists the storages for the guest's disks, the best first. It returns at least one, or an error.
func (h *Handler) usableStorages(ctx context.Context, r *request) ([]api.StorageInfo, error) {
	const privilege = "Datastore.AllocateSpace"
	all, err := h.storages.ListStorages(ctx)
	if err != nil {
		return nil, err
	}
	content, which := storage.Images, "storage"
	if r.kind == model.CT {
		content = storage.RootDir
	}
	needsHA := r.Args.Bool("ha")
	if needsHA {
		which = "shared or replicable storage"
	}
	replicable := pveconf.ReplicatingTypes(pveconf.ReplicatesSynchronously)
	fits := func(s api.StorageInfo) bool {
		return slices.Contains(strings.Split(s.Content, ","), content) &&
			(s.Shared || !needsHA || slices.Contains(replicable, s.Type))
	}
	needsJob := func(s api.StorageInfo) bool { return needsHA && !s.Shared }
	if name := r.Args["storage"]; name != "" {
		if err := r.Caller.Need("/storage/"+name, privilege); err != nil {
			return nil, err
		}
		i := slices.IndexFunc(all, func(s api.StorageInfo) bool { return s.Storage == name })
		if i < 0 || !fits(all[i]) {
			return nil, rest.InvalidParam("storage", "%q is not a %s with content type %s; see 'sauh storage list'",
				name, which, content)
		}
		return mayReplicate(r, all[i:i+1], needsJob)
	}
	all = slices.DeleteFunc(slices.Clone(all), func(s api.StorageInfo) bool { return !fits(s) })
	if len(all) == 0 {
		return nil, rest.InvalidParam("storage", "no %s allows content type %s; add one with 'sauh storage add', or "+
			"allow it with 'sauh storage set NAME --content'", which, content)
	}
	all = slices.DeleteFunc(all, func(s api.StorageInfo) bool {
		return !r.Caller.Has("/storage/"+s.Storage, privilege)
	})
	if len(all) == 0 {
		return nil, forbidden("Permission check failed (a %s with content type %s, %s); ask an administrator for the "+
			"role PVEDatastoreUser on one", which, content, privilege)
	}
	slices.SortStableFunc(all, func(a, b api.StorageInfo) int {
		return cmp.Or(trueFirst(a.Active || a.Skipped, b.Active || b.Skipped), trueFirst(!needsJob(a), !needsJob(b)),
			trueFirst(r.poolStorages[a.Storage], r.poolStorages[b.Storage]), trueFirst(a.Shared, b.Shared),
			cmp.Compare(b.Available, a.Available))
	})
	return mayReplicate(r, all, needsJob)
}

// mayReplicate leaves out the storages that need a replication job, unless the caller may create one.
func mayReplicate(r *request, all []api.StorageInfo, needsJob func(api.StorageInfo) bool) ([]api.StorageInfo, error) {
	if r.Caller.Has("/vms", "VM.Replicate") {
		return all, nil
	}
	if allowed := slices.DeleteFunc(slices.Clone(all), needsJob); len(allowed) > 0 {
		return allowed, nil
	}
	return nil, forbidden("Permission check failed (/vms, VM.Replicate); HA needs a replica of a guest on the local "+
		"storage %s: use a shared storage, or launch the guest without HA", all[0].Storage)
}

// privateNetworks lists the networks with DHCP that the caller may use. The pool's own network comes first, then that
// of a parent pool, then those that span nodes; among equals, the lowest tag wins, which is usually the oldest. A
// caller who may use all networks gets another pool's only by naming it.
func (h *Handler) privateNetworks(r *request) []sdn.Network {
	ofPool := func(n sdn.Network) bool { return r.pool != "" && r.poolOfNetwork(n.Name) == r.pool }
	ofParentPool := func(n sdn.Network) bool { return strings.HasPrefix(r.pool, r.poolOfNetwork(n.Name)+"/") }
	all := slices.DeleteFunc(slices.Clone(h.launcher.Networks()), func(n sdn.Network) bool {
		foreign := r.poolOfNetwork(n.Name) != "" && !ofPool(n) && !ofParentPool(n) && r.network != n.Name &&
			r.Caller.Has("/sdn/zones", "SDN.Use")
		return !n.Served() || foreign || !r.Caller.Has(sdn.ACLPath(n.Zone, n.Name), "SDN.Use")
	})
	slices.SortStableFunc(all, func(a, b sdn.Network) int {
		return cmp.Or(trueFirst(ofPool(a), ofPool(b)), trueFirst(ofParentPool(a), ofParentPool(b)),
			trueFirst(a.Type == sdn.VXLAN, b.Type == sdn.VXLAN),
			cmp.Compare(a.Tag, b.Tag))
	})
	return all
}

// chooseNode returns the node for the best network and storage that some node can offer, and records these two.
func (h *Handler) chooseNode(ctx context.Context, r *request) (string, error) {
	storages, err := h.usableStorages(ctx, r)
	if err != nil {
		return "", err
	}
	needs := api.NewGuestNeeds{Kind: r.kind, MemoryMiB: r.memoryMiB, Cores: r.cores, CPU: r.image.CPU}
	if needs.Exclude, err = h.nodesWithoutImage(ctx, r); err != nil {
		return "", err
	}
	networks := []string{r.network} // "" leaves the choice of a bridge to the node
	if private := h.privateNetworks(r); r.network == "" && len(private) > 0 {
		networks = nil
		for _, n := range private {
			networks = append(networks, n.Name)
		}
	}
	var refusal error
	for _, network := range networks {
		for _, s := range storages {
			if needs.Network, needs.Storage = network, s.Storage; network == noNetwork {
				needs.Network = ""
			}
			node, err := h.launcher.Place(needs)
			if err == nil {
				r.storage = s.Storage
				if r.network == "" {
					r.network = network
				}
				return node, nil
			}
			refusal = cmp.Or(refusal, err)
		}
	}
	return "", refusal
}

// nodesWithoutImage excludes the nodes that cannot read an image on a storage. It fails if none can.
func (h *Handler) nodesWithoutImage(ctx context.Context, r *request) (map[string]string, error) {
	if r.volume == "" {
		return nil, nil //nolint:nilnil // every node can fetch a catalog image
	}
	name, path, _ := strings.Cut(r.volume, ":")
	content, _, _ := strings.Cut(path, "/")
	file, _ := storage.SplitArchive(r.volume)
	if err := r.Caller.NeedAny("/storage/"+name, "Datastore.AllocateSpace", "Datastore.Audit"); err != nil {
		return nil, err
	}
	others, err := r.OtherNodes(ctx)
	if err != nil {
		return nil, err
	}
	nodes := []string{r.Node}
	for _, n := range others {
		if n.Online {
			nodes = append(nodes, n.Name)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	has := make([]bool, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() {
			var volumes []struct{ Volid string }
			list := "/nodes/" + node + "/storage/" + name + "/content"
			err := r.send(ctx, http.MethodGet, list, url.Values{"content": {content}}, &volumes)
			has[i] = err == nil && slices.Contains(volumes, struct{ Volid string }{file})
		})
	}
	wg.Wait()
	if !slices.Contains(has, true) {
		return nil, model.Invalidf("image", "no node can read %s; see 'sauh storage content %s'", file, name)
	}
	exclude := map[string]string{}
	for i, node := range nodes {
		if !has[i] {
			exclude[node] = "it cannot read " + file
		}
	}
	return exclude, nil
}

// chooseHere chooses among this node's storages and networks.
func (h *Handler) chooseHere(ctx context.Context, r *request) error {
	storages, err := h.usableStorages(ctx, r)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(storages, func(s api.StorageInfo) bool { return s.Active })
	if i < 0 {
		return rest.InvalidParam("storage", "storage %s is not available on node %s: %s", storages[0].Storage, r.Node,
			storages[0].Reason)
	}
	r.storage = storages[i].Storage
	for _, n := range h.privateNetworks(r) {
		if r.network == n.Name || r.network == "" && n.On(r.Node) {
			r.network, r.private = n.Name, true
		}
	}
	if r.network == "" {
		r.network, err = chooseBridge(ctx, r)
	}
	return err
}

// chooseBridge prefers the names vmbr0, vmbr1 and so on to bridges that other programs have created.
func chooseBridge(ctx context.Context, r *request) (string, error) {
	var rows []struct {
		Iface  string
		Active int
	}
	err := r.send(ctx, http.MethodGet, "/nodes/"+rest.Localhost+"/network", url.Values{"type": {"any_bridge"}}, &rows)
	if err != nil {
		return "", err
	}
	var bridges []string
	for _, row := range rows {
		if row.Active == 1 && r.poolOfNetwork(row.Iface) == "" && r.Caller.Has(r.BridgePath(row.Iface), "SDN.Use") {
			bridges = append(bridges, row.Iface)
		}
	}
	if len(bridges) == 0 && r.Caller.Has(rest.LocalBridges, "SDN.Use") {
		return "", rest.InvalidParam("network", "node %s has no network for guests; create one with 'sauh net create "+
			"NAME', or use the network %s", r.Node, noNetwork)
	} else if len(bridges) == 0 {
		return "", forbidden("Permission check failed (a network with DHCP or a bridge of node %s, SDN.Use); ask an "+
			"administrator for the role PVESDNUser on one", r.Node)
	}
	return slices.MinFunc(bridges, func(a, b string) int {
		return cmp.Or(trueFirst(strings.HasPrefix(a, "vmbr"), strings.HasPrefix(b, "vmbr")), cmp.Compare(a, b))
	}), nil
}
