package ceph

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// metadata is what a daemon has reported to the monitors. Apart from an OSD's ID, the values are strings.
type metadata map[string]any

func (m metadata) text(key string) string {
	s, _ := m[key].(string)
	return s
}

func (m metadata) number(key string) int64 {
	n, _ := strconv.ParseInt(m.text(key), 10, 64) // 0 if the daemon has not reported it
	return n
}

// pick returns those of the keys that the daemon has reported.
func (m metadata) pick(keys ...string) rest.Object {
	o := rest.Object{}
	for _, key := range keys {
		if value, ok := m[key]; ok {
			o[key] = value
		}
	}
	return o
}

func (m metadata) summary() rest.Object {
	o := m.pick("id", "name", "hostname", "addr", "addrs", "ceph_release", "ceph_version", "ceph_version_short",
		"front_addr", "back_addr", "osd_data", "osd_objectstore", "devices", "device_ids", "device_paths")
	o["mem_total_kb"], o["mem_swap_kb"] = m.number("mem_total_kb"), m.number("mem_swap_kb")
	return o
}

// versionLine matches "ceph version 16.2.15 (618f4408...) pacific (stable)".
var versionLine = regexp.MustCompile(`^ceph version (\S+) \((\w+)\)`)

// clusterMetadata describes all daemons. The version of a node is that of its daemons.
func (h *Handler) clusterMetadata(ctx context.Context, c *rest.Call) (any, error) {
	nodes, osds := rest.Object{}, []rest.Object{}
	out := rest.Object{"node": nodes}
	for _, kind := range []string{"mds", "mgr", "osd", "mon"} {
		daemons, err := queryCeph[[]metadata](ctx, h.cluster, kind, "metadata")
		if err != nil {
			return nil, err
		}
		byName := rest.Object{}
		for _, m := range daemons {
			host := m.text("hostname")
			if v := versionLine.FindStringSubmatch(m.text("ceph_version")); v != nil {
				version := rest.Object{"str": v[1], "parts": strings.Split(v[1], ".")}
				nodes[host] = rest.Object{"version": version, "buildcommit": v[2]}
			}
			if kind == "osd" {
				osds = append(osds, m.summary())
			} else {
				byName[m.text("name")+"@"+host] = m.summary()
			}
		}
		out[kind] = byName
	}
	if c.Args["scope"] == "versions" {
		return rest.Object{"node": nodes}, nil
	}
	out["osd"] = osds
	return out, nil
}

func (h *Handler) osdMetadata(ctx context.Context, c *rest.Call) (any, error) {
	id := c.Args.Int("osdid", -1)
	all, err := queryCeph[[]metadata](ctx, h.cluster, "osd", "metadata")
	if err != nil {
		return nil, err
	}
	for _, m := range all {
		if number, ok := m["id"].(float64); ok && int64(number) == id {
			return h.osdDetails(ctx, m, id)
		}
	}
	return nil, model.Errorf(model.ErrNotFound, "osd.%d does not exist; run `sauh ceph crush` to list OSDs", id)
}

// osdDetails includes the process only if the OSD runs on this node.
func (h *Handler) osdDetails(ctx context.Context, m metadata, id int64) (any, error) {
	state, err := h.node.CephState(ctx)
	if err != nil {
		return nil, err
	}
	osd := m.pick("id", "hostname", "front_addr", "back_addr", "hb_front_addr", "hb_back_addr", "osd_data",
		"osd_objectstore")
	osd["mem_usage"], osd["encrypted"], osd["version"] = 0, 0, "" // Sauh creates no encrypted OSDs
	if version := m.text("ceph_version_short"); version != "" {
		osd["version"] = fmt.Sprintf("%s (%s)", version, m.text("ceph_release"))
	}
	for _, d := range state.Daemons {
		if d.Kind == "osd" && d.ID == strconv.FormatInt(id, 10) && d.PID != 0 {
			osd["pid"], osd["mem_usage"] = d.PID, d.MemoryBytes
		}
	}
	devices := []rest.Object{}
	for _, d := range [][2]string{{"block", "bluestore_bdev_"}, {"db", "bluefs_db_"}, {"wal", "bluefs_wal_"}} {
		role, prefix := d[0], d[1]
		if m.text(prefix+"size") == "" {
			continue
		}
		node := m.text(prefix + "dev_node")
		if node == "" { // the OSD is backed by a file
			node = m.text(prefix + "path")
		}
		devices = append(devices, rest.Object{
			"device": role, "dev_node": node, "physical_device": m.text(prefix + "devices"),
			"size": m.number(prefix + "size"), "type": m.text(prefix + "type"),
			"support_discard": m.number(prefix + "support_discard"),
		})
	}
	return rest.Object{"osd": osd, "devices": devices}, nil
}
