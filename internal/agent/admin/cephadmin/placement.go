package cephadmin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// QueryCeph implements api.Ceph.
func (c *Service) QueryCeph(ctx context.Context, command ...string) (json.RawMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	output, err := daemons.Ask(ctx, command...)
	if err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "query Ceph: %v", err)
	}
	return output, nil
}

func (c *Service) queryInto(ctx context.Context, into any, command ...string) error {
	output, err := c.QueryCeph(ctx, command...)
	if err != nil {
		return err
	}
	return json.Unmarshal(output, into)
}

// CephConf implements api.Ceph.
func (c *Service) CephConf(ctx context.Context) (string, error) {
	files, err := c.files(ctx)
	return string(files[daemons.Conf]), err
}

// SetCephConf implements api.Ceph.
func (c *Service) SetCephConf(ctx context.Context, text string) error {
	file, err := textfile.Clean([]byte(text))
	if err != nil {
		return err
	}
	return state.EditFile(ctx, c.Store, "update ceph.conf", ConfKey, func(old []byte) ([]byte, error) {
		return file, textfile.Explain(file, ValidateConf(old, file))
	})
}

// ValidateConf rejects an edit of ceph.conf that would change the cluster's identity or make the file unusable.
func ValidateConf(old, next []byte) error {
	switch _, err := ceph.PublicNetwork(next); {
	case len(old) == 0:
		return model.Errorf(model.ErrNotFound, "Ceph is not set up in this cluster; run `sauh ceph setup`")
	case !ceph.IsShared(next):
		return model.Invalidf("text", "the first line must be the one that `sauh ceph conf` prints")
	case err != nil:
		return model.Invalidf("text", "%v", err)
	case ceph.FSID(next) != ceph.FSID(old) || !slices.Equal(ceph.Mons(next), ceph.Mons(old)):
		return model.Invalidf("text",
			"fsid and mon_host identify the cluster and cannot be edited; use `sauh ceph mon` to change the monitors")
	}
	return nil
}

// SetCephOSD implements api.Ceph.
func (c *Service) SetCephOSD(ctx context.Context, id int, in bool) error {
	ctx, cancel := context.WithTimeout(ctx, 3*c.Storages.Timeout())
	defer cancel()
	return setOSD(ctx, daemons.Ask, id, in)
}

func setOSD(ctx context.Context, runCeph cephRunner, id int, in bool) error {
	tree, err := cephTree(ctx, runCeph)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(tree, func(p ceph.CRUSHNode) bool { return p.ID == id && p.Type == "osd" }) {
		return model.Errorf(model.ErrNotFound, "osd.%d does not exist; run `sauh ceph crush` to list OSDs", id)
	}
	subcommand := "out"
	if in {
		subcommand = "in"
	}
	if _, err = runCeph(ctx, "osd", subcommand, strconv.Itoa(id)); err != nil {
		return err
	}
	return updateRules(ctx, runCeph)
}

// rackRule puts each replica in a different rack. hostRule, Ceph's default, puts each on a different node.
const (
	rackRule = "sauh-racks"
	hostRule = "replicated_rule"
)

// SetCephRack implements api.Ceph.
func (c *Service) SetCephRack(ctx context.Context, node, rack string) error {
	ctx, cancel := context.WithTimeout(ctx, 3*c.Storages.Timeout())
	defer cancel()
	tree, err := cephTree(ctx, daemons.Ask)
	if err != nil {
		return err
	}
	host, err := crushHost(ctx, daemons.Ask, tree, node)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(tree, func(p ceph.CRUSHNode) bool { return p.Name == host && p.Type == "host" }) {
		return model.Errorf(model.ErrNotFound,
			"node %s has no OSD and is not in the CRUSH map; create one with `sauh ceph osd create`", node)
	}
	commands := [][]string{{"osd", "crush", "move", host, "root=default"}}
	if rack != "" {
		if !haadmin.IsLabel(rack) || rack[0] == '-' ||
			slices.ContainsFunc(tree, func(p ceph.CRUSHNode) bool { return p.Name == rack && p.Type != "rack" }) {
			return model.Invalidf("rack", "%q is not a valid Ceph rack name; use letters, digits, '-', '_' and '.', "+
				"do not start with '-', and do not use a node name or `default`", rack)
		}
		commands = [][]string{
			{"osd", "crush", "add-bucket", rack, "rack"},
			{"osd", "crush", "move", rack, "root=default"},
			{"osd", "crush", "move", host, "rack=" + rack},
		}
	}
	for _, command := range commands {
		if _, err := daemons.Ask(ctx, command...); err != nil {
			return err
		}
	}
	return updateRules(ctx, daemons.Ask)
}

// RackChanged applies a node's rack label to the CRUSH map, if the cluster has a managed Ceph and the node has an OSD.
// applyRackLabel does that when the node gets its first OSD.
func (c *Service) RackChanged(ctx context.Context, node, rack string) error {
	if c.activeConf() == nil {
		return nil
	}
	err := c.SetCephRack(ctx, node, rack)
	if errors.Is(err, model.ErrNotFound) {
		return nil
	}
	return err
}

// applyRackLabel moves this node, which has a new OSD, into the rack of its label, unless it is in a rack already.
func (c *Service) applyRackLabel(ctx context.Context) error {
	self, err := c.Roster.Node(c.Node)
	if err != nil {
		return err
	}
	if err := c.publishHost(ctx); err != nil {
		return err
	}
	tree, err := cephTree(ctx, daemons.Ask)
	if err != nil {
		return err
	}
	host, err := crushHost(ctx, daemons.Ask, tree, c.Node)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(tree, func(p ceph.CRUSHNode) bool { return p.Name == host && p.Type == "host" })
	if self.Rack != "" && i >= 0 && tree.Ancestor(tree[i].ID, "rack") == nil {
		return c.SetCephRack(ctx, c.Node, self.Rack)
	}
	return assignRules(ctx, daemons.Ask, tree) // the new OSD may be the first in its rack
}

// cephRunner runs a `ceph` command and returns its output, as daemons.Ask does.
type cephRunner func(ctx context.Context, command ...string) ([]byte, error)

// updateRules calls assignRules after OSDs have moved, or were marked in or out.
func updateRules(ctx context.Context, runCeph cephRunner) error {
	tree, err := cephTree(ctx, runCeph)
	if err != nil {
		return err
	}
	return assignRules(ctx, runCeph, tree)
}

// assignRules gives each pool the rack rule if there are enough racks for its replicas, and otherwise the host rule. It
// keeps custom rules.
func assignRules(ctx context.Context, runCeph cephRunner, tree ceph.Tree) error {
	pools, err := cephPools(ctx, runCeph)
	if err != nil {
		return err
	}
	racks := tree.Racks()
	if racks > 1 {
		if _, err := runCeph(ctx, "osd", "crush", "rule", "create-replicated", rackRule, "default",
			"rack"); err != nil {
			return err
		}
	}
	output, err := runCeph(ctx, "osd", "crush", "rule", "dump")
	if err != nil {
		return err
	}
	var rules []struct {
		ID   int    `json:"rule_id"`
		Name string `json:"rule_name"`
	}
	if err := json.Unmarshal(output, &rules); err != nil {
		return fmt.Errorf("read CRUSH rules: %w", err)
	}
	names := map[int]string{}
	for _, r := range rules {
		names[r.ID] = r.Name
	}
	for _, p := range pools {
		want := hostRule
		if racks > 1 && racks >= p.Size {
			want = rackRule
		}
		if current := names[p.Rule]; current == want || current != hostRule && current != rackRule {
			continue
		}
		if _, err := runCeph(ctx, "osd", "pool", "set", p.Name, "crush_rule", want); err != nil {
			return err
		}
	}
	return nil
}

// CephDistribution implements api.Ceph. For a clone, it counts only the clone's own objects.
func (c *Service) CephDistribution(ctx context.Context, volid string) ([]ceph.Share, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*c.Storages.Timeout())
	defer cancel()
	set, err := c.Storages.Cached()
	if err != nil {
		return nil, err
	}
	name, _ := state.VolumeStorage(volid)
	i := slices.IndexFunc(set.All, func(s pveconf.Storage) bool { return s.ID == name })
	if i < 0 || set.All[i].Type != storages.TypeRBD || set.All[i].Monitors != "" {
		return nil, model.Invalidf("volume",
			"%s is not on a storage of this Ceph cluster; run `sauh storage content STORAGE` to list volumes", volid)
	}
	d, err := set.Driver(name)
	if err != nil {
		return nil, err
	}
	if _, err := d.Lookup(ctx, volid); err != nil {
		return nil, err
	}
	objects, err := objectsOf(ctx, set.All[i], storage.BaseName(volid))
	if err != nil {
		return nil, err
	}
	number, err := daemons.Ask(ctx, "osd", "pool", "get", set.All[i].Pool, "pg_num")
	if err != nil {
		return nil, err
	}
	output, err := daemons.Ask(ctx, "pg", "ls-by-pool", set.All[i].Pool)
	if err != nil {
		return nil, err
	}
	pgs, err := ceph.ParsePGs(number, output)
	if err != nil {
		return nil, err
	}
	tree, err := cephTree(ctx, daemons.Ask)
	return ceph.Spread(objects, pgs, tree), err
}

// objectsOf returns the names of an image's objects, in the form that Ceph hashes for placement.
func objectsOf(ctx context.Context, s pveconf.Storage, image string) ([]string, error) {
	spec, namespacePrefix := s.Pool+"/"+image, ""
	if s.Namespace != "" {
		spec, namespacePrefix = s.Pool+"/"+s.Namespace+"/"+image, s.Namespace+"\x1f"
	}
	var info struct {
		Size   int64  `json:"object_size"`
		Prefix string `json:"block_name_prefix"`
	}
	var parts []struct{ Offset int64 }
	for _, q := range []struct {
		into any
		argv []string
	}{{&info, []string{"rbd", "info", spec}}, {&parts, []string{"rbd", "diff", "--whole-object", spec}}} {
		output, err := sys.Output(ctx, append(q.argv, "--format", "json")...)
		if err == nil {
			err = json.Unmarshal(bytes.TrimSpace(output), q.into)
		}
		if err != nil {
			return nil, fmt.Errorf("locate %s: %w", spec, err)
		}
	}
	objects := make([]string, len(parts))
	for i, p := range parts {
		objects[i] = fmt.Sprintf("%s%s.%016x", namespacePrefix, info.Prefix, p.Offset/info.Size)
	}
	return objects, nil
}
