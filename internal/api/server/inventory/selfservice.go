package inventory

import (
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/core/sdn"
)

// zonesPath is the ACL path above all networks.
const zonesPath = "/sdn/zones"

// SelfService sets the limits of pools, and serves self-service setups, which give users pools of their own with
// storages and a network.
type SelfService struct {
	accounts api.Access
	storages api.Storages
	networks api.GuestNetworks
}

// NewSelfService returns a handler that uses the given dependencies.
func NewSelfService(accounts api.Access, storages api.Storages, networks api.GuestNetworks) *SelfService {
	return &SelfService{accounts: accounts, storages: storages, networks: networks}
}

// Routes returns the routes that h serves.
func (h *SelfService) Routes() []rest.Route {
	id := rest.Required(rest.Text("poolid"))
	limits := []rest.Param{id}
	for _, r := range quota.Resources() {
		limits = append(limits, rest.Text(string(r)))
	}
	setup := []rest.Param{
		rest.Required(rest.Text("users")), rest.Flag("each"), rest.Text("storage"), rest.Text("network"),
		rest.Text("new-network"), rest.Text("bridge"),
	}
	return []rest.Route{
		rest.Handle("PUT /sauh/pools/quota", h.setQuota, limits...),
		rest.Handle("POST /sauh/pools/setup", h.setUp, slices.Concat(limits, setup)...),
		rest.Handle("DELETE /sauh/pools/setup", h.tearDown, id),
	}
}

func limitsOf(c *rest.Call) map[quota.Resource]string {
	limits := map[quota.Resource]string{}
	for _, r := range quota.Resources() {
		if c.Args.Has(string(r)) {
			limits[r] = c.Args[string(r)]
		}
	}
	return limits
}

func (h *SelfService) setQuota(ctx context.Context, c *rest.Call) (any, error) {
	if err := c.Caller.MayLimit(c.Args["poolid"]); err != nil {
		return nil, err
	}
	return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		p, err := b.Pool(c.Args["poolid"])
		if err != nil {
			return err
		}
		return p.SetLimits(limitsOf(c))
	})
}

// setUp creates a self-service setup, and returns the pools that the users work in. If it fails, it leaves nothing
// behind.
func (h *SelfService) setUp(ctx context.Context, c *rest.Call) (any, error) {
	s := access.Setup{
		Pool: c.Args["poolid"], Subjects: pveconf.SplitList(c.Args["users"]), Each: c.Args.Bool("each"),
		Storages: pveconf.SplitList(c.Args["storage"]), Limits: limitsOf(c),
	}
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	if err := h.planNetwork(c, db, &s); err != nil {
		return nil, err
	}
	pools, err := h.check(ctx, c, db, s)
	if err != nil {
		return nil, err
	}
	created, err := h.createNetworks(ctx, c, db, pools, &s)
	if len(created) > 0 {
		ctx = context.WithoutCancel(ctx)
	}
	if err == nil {
		err = h.accounts.UpdateAccessDB(ctx, func(b *access.Database) (err error) {
			pools, err = b.SetUp(c.Caller, s)
			return err
		})
	}
	switch {
	case err == nil && len(s.OwnNetworks) > 0:
		h.networks.AwaitNetworks(ctx)
		h.warnOfSharedNetwork(c, db, s)
	case err != nil && !errors.Is(err, model.ErrNoQuorum): // without a quorum, the change may still have been written
		for _, name := range created {
			h.deleteNetwork(ctx, c, name)
		}
	}
	return pools, err
}

// createNetworks gives each pool its own network if the request asks for new ones. It returns the names of those that
// it has created, also together with an error.
func (h *SelfService) createNetworks(
	ctx context.Context, c *rest.Call, db *access.Database, pools []string, s *access.Setup,
) (created []string, err error) {
	wanted := c.Args["new-network"]
	if wanted == "" {
		return nil, nil
	}
	s.NetworkPath, s.OwnNetworks = "", map[string]access.OwnNetwork{}
	next := h.freeNames(wanted, db)
	for _, pool := range pools {
		name := wanted
		if p := db.Pools[pool]; s.Each && p != nil && p.CreatedNetwork != "" {
			name = p.CreatedNetwork
		} else if s.Each {
			name = next()
		}
		n, exists := h.network(name)
		if !exists {
			if err := c.Caller.Need(zonesPath, "SDN.Allocate"); err != nil {
				return created, err
			}
			n, err = h.networks.CreateNetwork(ctx, api.NetworkRequest{Name: name})
			if invalid := new(model.InvalidError); errors.As(err, &invalid) {
				err = model.Invalidf("new-network", "%s", invalid.Msg)
			}
			if err != nil {
				return created, err
			}
			created = append(created, name)
		} else if db.PoolOfNetwork(name) != pool { // another request has created it meanwhile
			return created, errNetworkExists(name)
		}
		s.OwnNetworks[pool] = access.OwnNetwork{Name: name, Path: n.ACLPath()}
	}
	return created, nil
}

// freeNames returns a source of the names PREFIX1, PREFIX2 and so on that no network, zone or pool has.
func (h *SelfService) freeNames(prefix string, db *access.Database) (next func() string) {
	networks, count := h.networks.Networks(), 0
	return func() string {
		for {
			count++
			name := sdn.NumberedName(prefix, count)
			used := func(n api.GuestNetwork) bool { return n.Name == name || n.Zone == name }
			if db.PoolOfNetwork(name) == "" && !slices.ContainsFunc(networks, used) {
				return name
			}
		}
	}
}

// warnOfSharedNetwork names the guests that are still in the one network that Sauh 0.2.0 created for all pools of a
// self-service setup.
func (h *SelfService) warnOfSharedNetwork(c *rest.Call, db *access.Database, s access.Setup) {
	parent := db.Pools[s.Pool]
	if !s.Each || parent == nil {
		return
	}
	var moves []string
	for _, a := range h.networks.Addresses() {
		if own, ok := s.OwnNetworks[db.PoolOf(a.VMID)]; ok && a.VNet == parent.CreatedNetwork {
			moves = append(moves, a.VMID.String()+" to "+own.Name)
		}
	}
	if slices.Sort(moves); len(moves) > 0 {
		c.Warn("guests are still in the shared network %s; change the bridge of their NICs: %s", parent.CreatedNetwork,
			strings.Join(slices.Compact(moves), ", "))
	}
}

// check runs a setup on a copy of the database, so that no network is created for one that is refused. It returns the
// pools that the users will work in.
func (h *SelfService) check(ctx context.Context, c *rest.Call, db *access.Database, s access.Setup) ([]string, error) {
	trial, err := access.ReadDatabase(db.Print())
	if err != nil {
		return nil, err
	}
	pools, err := trial.SetUp(c.Caller, s)
	if err != nil || len(s.Storages) == 0 {
		return pools, err
	}
	all, err := h.storages.ListStorages(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range s.Storages {
		if !slices.ContainsFunc(all, func(st api.StorageInfo) bool { return st.Storage == name }) {
			return nil, rest.InvalidParam("storage", "storage '%s' does not exist; run `sauh storage list`", name)
		}
	}
	return pools, nil
}

// planNetwork sets the network of a setup. Until a new network exists, the path is that of all networks.
func (h *SelfService) planNetwork(c *rest.Call, db *access.Database, s *access.Setup) error {
	given := slices.DeleteFunc([]string{"network", "new-network", "bridge"},
		func(p string) bool { return c.Args[p] == "" })
	if len(given) > 1 {
		return rest.InvalidParam(given[1], "specify only one of network, new-network and bridge")
	}
	if len(given) == 0 {
		return nil
	}
	param, name := given[0], c.Args[given[0]]
	n, exists := h.network(name)
	switch p := db.Pools[s.Pool]; {
	case param == "bridge" && !exists:
		if path, _ := access.NormalizePath(name); path != "/"+name || strings.Contains(name, "/") {
			return rest.InvalidParam(param, "%q is not the name of a bridge, such as vmbr0", name)
		}
		s.NetworkPath = rest.LocalBridges + "/" + name
	case exists && (param != "new-network" || !s.Each && p != nil && p.CreatedNetwork == name):
		if s.NetworkPath = n.ACLPath(); c.Caller.NeedAny(s.NetworkPath, "SDN.Use", "SDN.Audit",
			"Permissions.Modify") != nil {
			return c.Caller.MayGrant(zonesPath) // this error does not reveal the network's path
		}
	case c.Caller.MayGrant(zonesPath) != nil:
		return c.Caller.MayGrant(zonesPath)
	case param == "network":
		return rest.InvalidParam(param, "network %s does not exist; create it, or run `sauh net list`", name)
	case exists && !s.Each:
		return errNetworkExists(name)
	default:
		s.NetworkPath = zonesPath
		return sdn.CheckName(param, name)
	}
	return nil
}

func errNetworkExists(name string) error {
	return rest.InvalidParam("new-network", "network %s already exists; choose another name, or use it as an existing "+
		"network", name)
}

func (h *SelfService) network(name string) (api.GuestNetwork, bool) {
	for _, n := range h.networks.Networks() {
		if n.Name == name {
			return n, true
		}
	}
	return api.GuestNetwork{}, false
}

func (h *SelfService) tearDown(ctx context.Context, c *rest.Call) (any, error) {
	var created []string
	var left map[string]*access.Entry
	err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) (err error) {
		created, err = b.TearDown(c.Caller, c.Args["poolid"])
		left = b.ACL
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, name := range created {
		switch n, exists := h.network(name); {
		case !exists:
		case left[n.ACLPath()] != nil:
			c.Warn("network %s was kept, because others have permissions on it", name)
		case !c.Caller.Has(zonesPath, "SDN.Allocate"):
			c.Warn("network %s was kept: deleting it requires SDN.Allocate on %s", name, zonesPath)
		default:
			h.deleteNetwork(context.WithoutCancel(ctx), c, name)
		}
	}
	return nil, nil
}

func (h *SelfService) deleteNetwork(ctx context.Context, c *rest.Call, name string) {
	if err := h.networks.DeleteNetwork(ctx, name); err != nil {
		c.Warn("network %s was kept: %v; delete it later with `sauh net remove %[1]s`", name, err)
	}
}
