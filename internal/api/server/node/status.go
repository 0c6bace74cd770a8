package node

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
)

// Status serves a node's hardware and resource usage.
type Status struct {
	cluster api.Cluster
}

// NewStatus returns a handler that uses the given dependencies.
func NewStatus(cluster api.Cluster) *Status {
	return &Status{cluster: cluster}
}

// Routes returns the routes that h serves.
func (h *Status) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/status", h.nodeStatus),
		rest.OnNode("GET /sauh/nodes/{node}/info", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.cluster.Info(ctx)
		}),
	}
}

func (h *Status) nodeStatus(ctx context.Context, _ *rest.Call) (any, error) {
	in, err := h.cluster.Info(ctx)
	if err != nil {
		return nil, err
	}
	m := in.Machine
	boot := "legacy-bios"
	if m.EFI {
		boot = "efi"
	}
	hvm := "0"
	if in.Accel == "kvm" {
		hvm = "1"
	}
	return rest.Object{
		"cpu": in.CPU, "wait": in.IOWait, "idle": 0, "uptime": in.UptimeSec, "loadavg": m.Load,
		"cpuinfo": rest.Object{
			"cpus": in.CPUs, "cores": m.Cores, "sockets": m.Sockets, "model": m.CPUModel,
			"mhz": m.MHz, "hvm": hvm,
		},
		"memory": rest.Object{
			"total": in.MemoryTotal, "used": in.MemoryUsed,
			"free": in.MemoryTotal - in.MemoryUsed, "available": in.MemoryTotal - in.MemoryUsed,
		},
		"swap": rest.Object{"total": m.Swap.Total, "used": m.Swap.Used, "free": m.Swap.Available},
		"rootfs": rest.Object{
			"total": m.Root.Total, "used": m.Root.Used, "avail": m.Root.Available,
			"free": m.Root.Total - m.Root.Used,
		},
		"ksm": rest.Object{"shared": in.KSM.Saved},
		// Clients take the API version from the second part.
		"pveversion": "pve-manager/" + api.PVEVersion + "/" + render.RepoID(h.cluster.Version().Commit),
		"sauh":       in.Version,
		"kversion":   "Linux " + m.Kernel + " " + m.KernelBuild,
		"current-kernel": rest.Object{
			"sysname": "Linux", "release": m.Kernel, "version": m.KernelBuild,
			"machine": "x86_64",
		},
		"boot-info": rest.Object{"mode": boot},
	}, nil
}
