package guest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// ContainerVolumes serves the maintenance of containers' file systems.
type ContainerVolumes struct {
	volumes    api.ContainerVolumes
	checkOwner rest.OwnerCheck
}

// NewContainerVolumes returns a handler that uses the given dependencies.
func NewContainerVolumes(volumes api.ContainerVolumes, checkOwner rest.OwnerCheck) *ContainerVolumes {
	return &ContainerVolumes{volumes: volumes, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *ContainerVolumes) Routes() []rest.Route {
	return []rest.Route{
		h.route("POST", "mount", func(ctx context.Context, id model.VMID, _ *rest.Call) (any, error) {
			return h.volumes.Mount(ctx, id)
		}),
		h.route("POST", "unmount", func(ctx context.Context, id model.VMID, _ *rest.Call) (any, error) {
			return h.volumes.Unmount(ctx, id)
		}),
		h.route("POST", "fstrim", func(ctx context.Context, id model.VMID, c *rest.Call) (any, error) {
			return h.volumes.Trim(ctx, id, c.Args.Bool("ignore-mountpoints"))
		}, rest.Flag("ignore-mountpoints")),
		h.route("POST", "fsck", func(ctx context.Context, id model.VMID, c *rest.Call) (any, error) {
			return h.volumes.Check(ctx, id, api.FsckRequest{
				Volume: c.Args["device"], Force: c.Args.Bool("force"), Repair: c.Args.Bool("repair"),
			})
		}, rest.Text("device"), rest.Flag("force"), rest.Flag("repair")),
		h.route("GET", "df", func(ctx context.Context, id model.VMID, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.volumes.Space(ctx, id))
		}),
	}
}

func (h *ContainerVolumes) route(
	method, name string, do func(context.Context, model.VMID, *rest.Call) (any, error), params ...rest.Param,
) rest.Route {
	handler := func(ctx context.Context, c *rest.Call) (any, error) {
		id, err := h.checkOwner(ctx, c)
		if err != nil {
			return nil, err
		}
		return do(ctx, id, c)
	}
	return rest.WithTimeout(editTimeout, rest.OnNode(method+" /sauh/nodes/{node}/lxc/{vmid}/"+name, handler, params...))
}
