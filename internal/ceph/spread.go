package ceph

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/bits"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Share is one OSD's part of a set of RADOS objects, such as those of a disk.
type Share struct {
	OSD    int    `json:"osd"`
	Host   string `json:"host"`
	Rack   string `json:"rack,omitempty"`
	Copies int    `json:"copies"` // object replicas
	First  int    `json:"first"`  // objects for which it is the primary OSD, the one that clients access
}

// PGs lists the acting OSDs of each placement group of a pool, with the primary first.
type PGs [][]int

// ParsePGs parses the JSON output of `ceph osd pool get POOL pg_num` and `ceph pg ls-by-pool POOL`. The latter comes
// from the manager, which knows only some groups just after its start; the error is then model.ErrUnavailable.
func ParsePGs(number, output []byte) (PGs, error) {
	var pool struct {
		PGs int `json:"pg_num"`
	}
	if err := json.Unmarshal(number, &pool); err != nil {
		return nil, fmt.Errorf("parse placement group count: %w", err)
	}
	var all struct {
		Stats []struct {
			ID     string `json:"pgid"`
			Acting []int
		} `json:"pg_stats"`
	}
	if err := json.Unmarshal(output, &all); err != nil {
		return nil, fmt.Errorf("parse placement group mapping: %w", err)
	}
	if len(all.Stats) < pool.PGs {
		return nil, model.Errorf(model.ErrUnavailable, "the Ceph manager has just started and reports only %d of the "+
			"pool's %d placement groups: retry in a few seconds", len(all.Stats), pool.PGs)
	}
	pgs := make(PGs, len(all.Stats))
	for _, s := range all.Stats {
		_, number, _ := strings.Cut(s.ID, ".")
		n, err := strconv.ParseUint(number, 16, 32)
		if err != nil || n >= uint64(len(pgs)) {
			return nil, fmt.Errorf("parse placement group mapping: %q is not one of the pool's %d placement groups",
				s.ID, len(pgs))
		}
		pgs[n] = s.Acting
	}
	return pgs, nil
}

// Of returns the OSDs that store an object of the pool.
func (p PGs) Of(object string) []int {
	if len(p) == 0 {
		return nil
	}
	// If the number of groups is not a power of 2, values beyond it drop their top bit (ceph_stable_mod).
	mask := uint32(1)<<bits.Len(uint(len(p)-1)) - 1
	n := nameHash(object) & mask
	if int(n) >= len(p) {
		n &= mask >> 1
	}
	return p[n]
}

// nameHash is Ceph's hash for object placement, by Robert Jenkins (1997).
func nameHash(name string) uint32 {
	a, b, c := uint32(0x9e3779b9), uint32(0x9e3779b9), uint32(0)
	rest := []byte(name)
	for ; len(rest) >= 12; rest = rest[12:] {
		a += binary.LittleEndian.Uint32(rest)
		b += binary.LittleEndian.Uint32(rest[4:])
		c += binary.LittleEndian.Uint32(rest[8:])
		a, b, c = mix(a, b, c)
	}
	var last [12]byte
	copy(last[:8], rest)
	if len(rest) > 8 {
		copy(last[9:], rest[8:]) // the lowest byte of c is reserved for the length
	}
	a += binary.LittleEndian.Uint32(last[:])
	b += binary.LittleEndian.Uint32(last[4:])
	c += binary.LittleEndian.Uint32(last[8:]) + uint32(len(name))
	_, _, c = mix(a, b, c)
	return c
}

func mix(a, b, c uint32) (uint32, uint32, uint32) {
	for _, by := range [][3]int{{13, 8, 13}, {12, 16, 5}, {3, 10, 15}} {
		a = (a - b - c) ^ c>>by[0]
		b = (b - c - a) ^ a<<by[1]
		c = (c - a - b) ^ b>>by[2]
	}
	return a, b, c
}

// Spread counts the replicas of these objects on each OSD, in the order of the tree.
func Spread(objects []string, pgs PGs, tree Tree) []Share {
	copies, first := map[int]int{}, map[int]int{}
	for _, o := range objects {
		for i, osd := range pgs.Of(o) {
			copies[osd]++
			if i == 0 {
				first[osd]++
			}
		}
	}
	shares := []Share{}
	for _, p := range tree {
		if copies[p.ID] == 0 || p.Type != "osd" {
			continue
		}
		s := Share{OSD: p.ID, Copies: copies[p.ID], First: first[p.ID]}
		if host := tree.Ancestor(p.ID, "host"); host != nil {
			s.Host = host.Name
		}
		if rack := tree.Ancestor(p.ID, "rack"); rack != nil {
			s.Rack = rack.Name
		}
		shares = append(shares, s)
	}
	return shares
}
