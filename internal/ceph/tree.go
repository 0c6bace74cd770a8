package ceph

import (
	"encoding/json"
	"fmt"
	"slices"
)

// CRUSHNode is a node of the CRUSH tree, which determines where replicas are placed: a root, a rack, a host or an OSD.
type CRUSHNode struct {
	ID       int     `json:"id"` // an OSD's number; negative for buckets
	Name     string  `json:"name"`
	Type     string  `json:"type"` // "root", "rack", "host", "osd"
	Status   string  `json:"status,omitempty"`
	Weight   float64 `json:"crush_weight,omitempty"` // TiB
	Reweight float64 `json:"reweight,omitempty"`     // 0 for an OSD that is out
	Children []int   `json:"children,omitempty"`
}

// Tree lists all CRUSH nodes, each before its children.
type Tree []CRUSHNode

// ParseTree parses the output of `ceph osd tree --format json`.
func ParseTree(output []byte) (Tree, error) {
	var t struct{ Nodes Tree }
	if err := json.Unmarshal(output, &t); err != nil {
		return nil, fmt.Errorf("parse Ceph OSD tree: %w", err)
	}
	return t.Nodes, nil
}

// Ancestor returns the ancestor of a given type of the node with this ID, or nil.
func (t Tree) Ancestor(id int, typ string) *CRUSHNode {
	for i := range t {
		if !slices.Contains(t[i].Children, id) {
			continue
		}
		if t[i].Type == typ {
			return &t[i]
		}
		return t.Ancestor(t[i].ID, typ)
	}
	return nil
}

// CountWithOSDs counts the buckets of a type that contain an OSD.
func (t Tree) CountWithOSDs(typ string) int {
	have := map[int]bool{}
	for _, p := range t {
		if at := t.Ancestor(p.ID, typ); p.Type == "osd" && at != nil {
			have[at.ID] = true
		}
	}
	return len(have)
}

// Racks counts the racks that can hold replicas, which are those with an OSD that is in. It returns 0 while any OSD is
// outside a rack, because CRUSH omits a replica if it looks for a rack and finds a host. Only the root `default`
// counts, since CRUSH uses no other.
func (t Tree) Racks() int {
	have := map[int]bool{}
	for _, p := range t {
		if root := t.Ancestor(p.ID, "root"); p.Type != "osd" || root == nil || root.Name != "default" {
			continue
		}
		rack := t.Ancestor(p.ID, "rack")
		if rack == nil {
			return 0
		}
		if p.Reweight > 0 {
			have[rack.ID] = true
		}
	}
	return len(have)
}

// Depth returns the number of ancestors of the node with this ID.
func (t Tree) Depth(id int) int {
	for _, p := range t {
		if slices.Contains(p.Children, id) {
			return 1 + t.Depth(p.ID)
		}
	}
	return 0
}

// Hosts returns the names of the hosts that have an OSD.
func (t Tree) Hosts() []string {
	var names []string
	for _, p := range t {
		if p.Type == "host" && len(p.Children) > 0 {
			names = append(names, p.Name)
		}
	}
	return names
}
