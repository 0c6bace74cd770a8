package ceph

import (
	"context"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/api/rest"
)

// fileSystems lists what Ceph reports. Sauh does not create file systems or metadata servers.
func (h *Handler) fileSystems(ctx context.Context, _ *rest.Call) (any, error) {
	list, err := queryCeph[[]struct {
		Name           string
		MetadataPool   string   `json:"metadata_pool"`
		MetadataPoolID int      `json:"metadata_pool_id"`
		DataPools      []string `json:"data_pools"`
		DataPoolIDs    []int    `json:"data_pool_ids"`
	}](ctx, h.cluster, "fs", "ls")
	out := []rest.Object{}
	for _, fs := range list {
		o := rest.Object{
			"name": fs.Name, "metadata_pool": fs.MetadataPool, "metadata_pool_id": fs.MetadataPoolID,
			"data_pools": fs.DataPools, "data_pool_ids": fs.DataPoolIDs, "data_pool": "",
		}
		if len(fs.DataPools) > 0 {
			o["data_pool"] = fs.DataPools[0]
		}
		out = append(out, o)
	}
	return out, err
}

type metadataServer struct {
	Name, Addr, State string
	Rank              int
}

func (h *Handler) metadataServers(ctx context.Context, _ *rest.Call) (any, error) {
	dump, err := queryCeph[struct {
		Standbys    []metadataServer
		Filesystems []struct {
			MDSMap struct {
				Name string `json:"fs_name"`
				Info map[string]metadataServer
			}
		}
	}](ctx, h.cluster, "fs", "dump")
	if err != nil {
		return nil, err
	}
	reported, err := queryCeph[[]metadata](ctx, h.cluster, "mds", "metadata")
	out := []rest.Object{}
	add := func(s metadataServer, fs string) {
		o := rest.Object{
			"name": s.Name, "addr": s.Addr, "state": s.State, "rank": s.Rank,
			"standby_replay": rest.Bit(s.State == "up:standby-replay"),
		}
		rest.SetNonEmpty(o, "fs_name", fs)
		for _, m := range reported {
			if m.text("name") == s.Name {
				maps.Copy(o, m.pick("ceph_version", "ceph_version_short"))
				rest.SetNonEmpty(o, "host", m.text("hostname"))
			}
		}
		out = append(out, o)
	}
	for _, fs := range dump.Filesystems {
		for _, gid := range slices.Sorted(maps.Keys(fs.MDSMap.Info)) {
			add(fs.MDSMap.Info[gid], fs.MDSMap.Name)
		}
	}
	for _, s := range dump.Standbys {
		add(s, "")
	}
	return out, err
}
