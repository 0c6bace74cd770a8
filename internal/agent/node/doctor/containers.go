package doctor

import (
	"context"

	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/ct/lxc"
)

// Containers checks whether the node can run unprivileged containers. count is the number of containers on this node,
// and total the number in the cluster.
func Containers(count, total int) Check {
	return Check{What: "LXC", Do: func(context.Context) (func(*core.Node), error) {
		c := core.Containers{Count: count, Total: total, AppArmor: lxc.HasAppArmor()}
		if err := lxc.CheckHost(lxc.Spec{IDMap: lxc.DefaultIDMap()}); err != nil {
			c.Missing = err.Error()
		}
		return func(n *core.Node) { n.Containers = &c }, nil
	}}
}
