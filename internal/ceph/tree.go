package ceph

import (
	"encoding/json"
	"fmt"
	"slices"
)

// Place is one of the tree by which CRUSH chooses where copies go: a root, a rack, a host or an OSD.
type Place struct {
	ID       int     `json:"id"` // of an OSD its number; the others' are negative
	Name     string  `json:"name"`
	Type     string  `json:"type"` // "root", "rack", "host", "osd"
	Status   string  `json:"status,omitempty"`
	Weight   float64 `json:"crush_weight,omitempty"` // TiB
	Reweight float64 `json:"reweight,omitempty"`     // 0 for an OSD that is out
	Children []int   `json:"children,omitempty"`
}

// Tree are all places, each before what is in it.
type Tree []Place

// ParseTree reads the answer of `ceph osd tree --format json`.
func ParseTree(answer []byte) (Tree, error) {
	var t struct{ Nodes Tree }
	if err := json.Unmarshal(answer, &t); err != nil {
		return nil, fmt.Errorf("parse Ceph OSD tree: %w", err)
	}
	return t.Nodes, nil
}

// In returns the place of a type that has the one with this id in it, at any depth; nil if there is none.
func (t Tree) In(id int, typ string) *Place {
	for i := range t {
		if !slices.Contains(t[i].Children, id) {
			continue
		}
		if t[i].Type == typ {
			return &t[i]
		}
		return t.In(t[i].ID, typ)
	}
	return nil
}

// With counts the places of a type that have an OSD.
func (t Tree) With(typ string) int {
	have := map[int]bool{}
	for _, p := range t {
		if at := t.In(p.ID, typ); p.Type == "osd" && at != nil {
			have[at.ID] = true
		}
	}
	return len(have)
}

// Racks counts those by which copies can be spread: that have an OSD which takes data. While an OSD is in no rack there are none, because CRUSH leaves a
// copy out when it looks for a rack and comes upon a host. It looks below the root `default` alone, so others do not count.
func (t Tree) Racks() int {
	have := map[int]bool{}
	for _, p := range t {
		if root := t.In(p.ID, "root"); p.Type != "osd" || root == nil || root.Name != "default" {
			continue
		}
		rack := t.In(p.ID, "rack")
		if rack == nil {
			return 0
		}
		if p.Reweight > 0 {
			have[rack.ID] = true
		}
	}
	return len(have)
}

// Depth is how many places the one with this id is in.
func (t Tree) Depth(id int) int {
	for _, p := range t {
		if slices.Contains(p.Children, id) {
			return 1 + t.Depth(p.ID)
		}
	}
	return 0
}

// Hosts are the names of those that have an OSD.
func (t Tree) Hosts() []string {
	var names []string
	for _, p := range t {
		if p.Type == "host" && len(p.Children) > 0 {
			names = append(names, p.Name)
		}
	}
	return names
}
