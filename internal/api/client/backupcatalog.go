package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// BackupPlace is a backup location: a storage that allows backups, and a node that can use it.
type BackupPlace struct {
	Storage string `json:"storage"`
	Node    string `json:"node"`
	Shared  bool   `json:"shared"`
}

// Backup is a backup and where it is.
type Backup struct {
	ID string `json:"volid"`
	BackupPlace
	// Type is "qemu", "lxc" or "config".
	Type   string     `json:"type"`
	VMID   model.VMID `json:"vmid,omitempty"`
	Time   int64      `json:"ctime,omitempty"` // Unix seconds; 0 for a renamed archive
	Format string     `json:"format"`
	Size   int64      `json:"size"` // bytes
	Notes  string     `json:"notes,omitempty"`
	// Former is set if the guest was destroyed or is in another cluster, and Unassigned if the guest is not known.
	Former     bool `json:"former,omitempty"`
	Unassigned bool `json:"unassigned,omitempty"`

	Protected    bool                 `json:"protected"`
	Encrypted    bool                 `json:"encrypted"`
	Verification *backup.Verification `json:"verification,omitempty"`
}

// BackupFilter restricts a search for backups. Zero fields match everything.
type BackupFilter struct {
	Storage, Node string
	VMID          model.VMID
}

// BackupPlaces lists the backup locations: each shared storage once, and the others for each node. skipped has an error
// for each node that did not respond. It is an error if f names a storage that no node can use for backups.
func (c *Client) BackupPlaces(ctx context.Context, f BackupFilter) (places []BackupPlace, skipped []error, err error) {
	type nodeRow struct{ Node, Status string }
	nodes := []nodeRow{{Node: f.Node}}
	if f.Node == "" {
		if err := c.get(ctx, "/nodes", nil, &nodes); err != nil {
			return nil, nil, err
		}
	}
	type storageRow struct {
		Storage        string
		Shared, Active int
	}
	lists, errs := make([][]storageRow, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if n.Status == "offline" {
			errs[i] = model.Errorf(model.ErrUnavailable, "it is offline")
			continue
		}
		wg.Go(func() {
			errs[i] = c.get(ctx, "/nodes/"+esc(n.Node)+"/storage", values("content", "backup", "storage", f.Storage),
				&lists[i])
		})
	}
	wg.Wait()
	for _, active := range []int{1, 0} { // a shared storage is reached through a node on which it works
		for i, n := range nodes {
			for _, s := range lists[i] {
				known := func(p BackupPlace) bool { return p.Shared && p.Storage == s.Storage }
				if s.Active == active && !slices.ContainsFunc(places, known) {
					places = append(places, BackupPlace{s.Storage, n.Node, s.Shared == 1})
				}
			}
		}
	}
	if f.Storage != "" && len(places) == 1 && places[0].Shared {
		return places, nil, nil // the other nodes have nothing to add
	}
	for i, err := range errs {
		if err != nil {
			skipped = append(skipped, fmt.Errorf("local backups of node %s are not included: %w", nodes[i].Node, err))
		}
	}
	switch {
	case len(places) > 0:
	case f.Node != "" && errs[0] != nil:
		return nil, nil, errs[0]
	case f.Storage != "" && len(skipped) > 0:
		return nil, nil, skipped[0]
	case f.Storage != "":
		return nil, nil, model.Errorf(model.ErrNotFound, "no storage %s with content type backup is enabled%s; "+
			"check its name and its content types with `sauh storage list`",
			f.Storage, strings.TrimSuffix(" on node "+f.Node, " on node "))
	}
	return places, skipped, nil
}

// Backups lists the backups in the cluster by guest and time. skipped has an error for each node and storage that could
// not be listed. If f names a storage and nothing of it could be listed, that is an error.
func (c *Client) Backups(ctx context.Context, f BackupFilter) (all []Backup, skipped []error, err error) {
	places, skipped, err := c.BackupPlaces(ctx, f)
	if err != nil {
		return nil, nil, err
	}
	lists, errs := make([][]Backup, len(places)), make([]error, len(places))
	var wg sync.WaitGroup
	for i, p := range places {
		wg.Go(func() { lists[i], errs[i] = c.backupsAt(ctx, p, f.VMID) })
	}
	wg.Wait()
	if f.Storage != "" && !slices.Contains(errs, nil) {
		return nil, nil, errs[0]
	}
	for i, err := range errs {
		if err != nil {
			skipped = append(skipped, fmt.Errorf("storage %s on node %s is not included: %w",
				places[i].Storage, places[i].Node, err))
		}
	}
	all = append([]Backup{}, slices.Concat(lists...)...)
	slices.SortFunc(all, func(a, b Backup) int {
		return cmp.Or(cmp.Compare(a.VMID, b.VMID), cmp.Compare(a.Time, b.Time), cmp.Compare(a.ID, b.ID),
			cmp.Compare(a.Node, b.Node))
	})
	return all, skipped, nil
}

func (c *Client) backupsAt(ctx context.Context, p BackupPlace, id model.VMID) ([]Backup, error) {
	var rows []struct {
		Backup
		Subtype    string `json:"subtype"`
		Protected  int    `json:"protected"`
		Encrypted  string `json:"encrypted"`
		Former     int    `json:"former"`
		Unassigned int    `json:"unassigned"`
	}
	params := values("content", "backup")
	if id != 0 {
		params.Set("vmid", id.String())
	}
	err := c.get(ctx, contentPath(p.Node, p.Storage), params, &rows)
	var list []Backup
	for _, row := range rows {
		b := row.Backup
		b.BackupPlace, b.Type, b.Protected, b.Encrypted = p, row.Subtype, row.Protected == 1, row.Encrypted != ""
		b.Former, b.Unassigned = row.Former == 1, row.Unassigned == 1
		list = append(list, b)
	}
	return list, err
}

// FindBackup returns the backup with a volume ID. If node is "", it searches all nodes.
func (c *Client) FindBackup(ctx context.Context, node, volid string) (Backup, error) {
	storage, name, _ := strings.Cut(volid, ":")
	if storage == "" || !strings.HasPrefix(name, "backup/") {
		return Backup{}, model.Errorf(model.ErrInvalid, "%q is not a backup; use a volume ID as shown by "+
			"`sauh backup list`", volid)
	}
	all, skipped, err := c.Backups(ctx, BackupFilter{Storage: storage, Node: node})
	all = slices.DeleteFunc(all, func(b Backup) bool { return b.ID != volid })
	switch {
	case err != nil:
		return Backup{}, err
	case len(all) == 0:
		missing := model.Errorf(model.ErrNotFound, "backup %s does not exist; see `sauh backup list`", volid)
		return Backup{}, errors.Join(append([]error{missing}, skipped...)...)
	case len(all) > 1:
		return Backup{}, model.Errorf(model.ErrInvalid, "nodes %s and %s both have a backup %s; select one with --node",
			all[0].Node, all[1].Node, volid)
	}
	return all[0], nil
}

// ConfigInBackup returns the text of the guest configuration in a backup.
func (c *Client) ConfigInBackup(ctx context.Context, node, volid string) (config string, err error) {
	return config, c.get(ctx, "/nodes/"+esc(node)+"/vzdump/extractconfig", values("volume", volid), &config)
}

// SetBackup changes the attributes notes and protected of a backup.
func (c *Client) SetBackup(ctx context.Context, b Backup, attributes map[string]string) error {
	params := url.Values{}
	for name, value := range attributes {
		params.Set(name, value)
	}
	return c.put(ctx, contentPath(b.Node, b.Storage)+"/"+esc(b.ID), params, nil)
}

// Prune selects the backups to prune. An empty Retention is the storage's; a zero Type or VMID matches all.
type Prune struct {
	Retention, Type string
	VMID            model.VMID
}

func (p Prune) request(at BackupPlace) (string, url.Values) {
	params := values("prune-backups", p.Retention, "type", p.Type)
	if p.VMID != 0 {
		params.Set("vmid", p.VMID.String())
	}
	return "/nodes/" + esc(at.Node) + "/storage/" + esc(at.Storage) + "/prunebackups", params
}

// PruneMark says what pruning does with a backup: "keep", "remove", "protected" or "renamed".
type PruneMark struct {
	ID   string     `json:"volid"`
	Node string     `json:"node"`
	Type string     `json:"type"`
	VMID model.VMID `json:"vmid,omitempty"`
	Time int64      `json:"ctime"`
	Mark string     `json:"mark"`
}

// PlanPrune reports what StartPrune would do.
func (c *Client) PlanPrune(ctx context.Context, at BackupPlace, p Prune) (marks []PruneMark, err error) {
	path, params := p.request(at)
	err = c.get(ctx, path, params, &marks)
	for i := range marks {
		marks[i].Node = at.Node
	}
	return marks, err
}

// StartPrune starts a task that deletes the backups that the retention does not keep.
func (c *Client) StartPrune(ctx context.Context, at BackupPlace, p Prune) (upid string, err error) {
	path, params := p.request(at)
	return upid, c.del(ctx, path, params, &upid)
}
