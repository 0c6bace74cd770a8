package vzdump

import (
	"cmp"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Empty reports whether s names no guests.
func (s Selection) Empty() bool { return len(s.VMIDs) == 0 && s.Pool == "" && !s.All }

// Admits reports whether s may select a guest. One that is being created or destroyed is selected only if s lists its
// ID.
func (s Selection) Admits(conf *pveconf.Guest) bool {
	return len(s.VMIDs) > 0 || !conf.Incomplete()
}

// Select returns the selected guests in ascending order. guests are all guests of the cluster, and pool are the members
// of s.Pool. missing are the guests that s.VMIDs names but that do not exist; report them as failures.
func (s Selection) Select(guests, pool []model.VMID) (selected, missing []model.VMID) {
	exists := make(map[model.VMID]bool, len(guests))
	for _, id := range guests {
		exists[id] = true
	}
	wanted := s.VMIDs
	switch {
	case s.Pool != "":
		wanted = pool
	case s.All:
		wanted = guests
	}
	for _, id := range slices.Sorted(slices.Values(wanted)) {
		switch {
		case slices.Contains(s.Exclude, id):
		case exists[id]:
			selected = append(selected, id)
		case len(s.VMIDs) > 0:
			missing = append(missing, id)
		}
	}
	return selected, missing
}

// Guest is a guest that a job can select.
type Guest struct {
	ID   model.VMID
	Node string
	// Config is shared, and must not be changed.
	Config *pveconf.Guest
}

// Storage is what a job needs to know of its target.
type Storage struct {
	// Backups means that the storage is enabled and has the content type backup.
	Backups bool
	// Disabled means that the storage would take backups if it were enabled.
	Disabled bool
	// Nodes can use the storage; empty means all.
	Nodes     []string
	Retention string
}

// Inventory is what jobs refer to.
type Inventory struct {
	// Nodes are the members that can run guests.
	Nodes    []string
	Guests   map[model.VMID]Guest
	Pools    map[string][]model.VMID
	Storages map[string]Storage
	// Defaults are those of the cluster, overridden by those of the node that has made the inventory.
	Defaults    map[string]string
	DefaultsErr error
}

// WithDefaults completes the parameters of a run; see [WithDefaults].
func (inv Inventory) WithDefaults(params map[string]string) (map[string]string, error) {
	if inv.DefaultsErr != nil {
		return nil, model.Errorf(model.ErrInvalid, "correct /etc/sauh/cluster/%s: %v", DefaultsFile, inv.DefaultsErr)
	}
	return WithDefaults(params, inv.Defaults, func(storage string) string { return inv.Storages[storage].Retention }),
		nil
}

// Options returns the options of a job's runs, or the reason why it cannot run.
func (inv Inventory) Options(j Job) (Options, error) {
	if j.Err != nil {
		return Options{}, j.Err
	}
	params, err := inv.WithDefaults(j.Params())
	if err != nil {
		return Options{}, err
	}
	o, err := ParseOptions(params)
	if err != nil {
		return o, err
	}
	o.Command = CommandLine(j.Params())
	_, poolExists := inv.Pools[j.Pool]
	storage, storageExists := inv.Storages[o.Storage]
	_, fleecingExists := inv.Storages[o.Fleecing]
	switch {
	case j.Node != "" && !slices.Contains(inv.Nodes, j.Node):
		err = model.Invalidf("node", "the cluster has no node '%s' that runs guests; see 'sauh node list'", j.Node)
	case j.Pool != "" && !poolExists:
		err = model.Invalidf("pool", "there is no pool '%s'; see 'sauh pool list'", j.Pool)
	case o.Fleecing != "" && !fleecingExists:
		err = model.Invalidf("fleecing", "there is no storage '%s'; see 'sauh storage list'", o.Fleecing)
	case o.Storage == "":
	case !storageExists:
		err = model.Invalidf("storage", "there is no storage '%s'; see 'sauh storage list'", o.Storage)
	case storage.Disabled && o.Script != "": // the hook script can enable the storage in the phase job-init
	case !storage.Backups:
		err = model.Invalidf("storage", "storage '%s' is disabled or lacks the content type backup; change it with "+
			"'sauh storage set', or choose another storage", o.Storage)
	}
	return o, err
}

// Select returns the guests of a job in ascending order, and the IDs in its list that no guest has.
func (inv Inventory) Select(j Job) (guests []Guest, missing []model.VMID) {
	selected, missing := j.Select(slices.Collect(maps.Keys(inv.Guests)), inv.Pools[j.Pool])
	for _, id := range selected {
		if g := inv.Guests[id]; (j.Node == "" || j.Node == g.Node) && j.Admits(g.Config) {
			guests = append(guests, g)
		}
	}
	return guests, missing
}

// Uncovered returns the guests that no enabled job can back up, in ascending order.
func (inv Inventory) Uncovered(jobs []Job) []Guest {
	left := maps.Clone(inv.Guests)
	maps.DeleteFunc(left, func(_ model.VMID, g Guest) bool { return g.Config.Incomplete() })
	for _, j := range jobs {
		o, err := inv.Options(j)
		if err != nil || !j.Enabled {
			continue
		}
		guests, _ := inv.Select(j)
		for _, g := range guests {
			if inv.reaches(g.Node, o.Storage) {
				delete(left, g.ID)
			}
		}
	}
	return slices.SortedFunc(maps.Values(left), func(a, b Guest) int { return cmp.Compare(a.ID, b.ID) })
}

func (inv Inventory) reaches(node, storage string) bool {
	nodes := inv.Storages[storage].Nodes
	return len(nodes) == 0 || slices.Contains(nodes, node)
}
