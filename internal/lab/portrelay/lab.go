package portrelay

import (
	"context"
	"errors"
	"log"
	"net"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab"
)

// Lab is the [Cluster] in a lab.
type Lab struct {
	Client *lab.Lab
	Log    *log.Logger
}

// requestTimeout keeps a node that hangs from delaying new ports for long.
const requestTimeout = 2 * time.Second

func (l Lab) poweredOn(ctx context.Context) (nodes []lab.NodeStatus) {
	st, _ := l.Client.Status(ctx) // a lab that does not respond has no nodes
	for _, n := range st.Nodes {
		if n.Power == lab.StateOn && n.PID != 0 {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Ports queries every node, because a partitioned node responds with stale data.
func (l Lab) Ports(ctx context.Context) (ports []Port, err error) {
	err = errors.New("no node responds")
	for _, n := range l.poweredOn(ctx) {
		timeoutCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		c := client.New(client.Options{Socket: n.Path(client.DefaultSocket)})
		forwards, failed := c.Forwards(timeoutCtx)
		c.Close()
		cancel()
		if failed == nil {
			err = nil
		}
		for _, f := range forwards {
			ports = append(ports, Port{f.Protocol, f.Port})
		}
	}
	return ports, err
}

// Nodes implements [Cluster].
func (l Lab) Nodes(ctx context.Context) (addresses []string) {
	for _, n := range l.poweredOn(ctx) {
		if n.Mgmt {
			addresses = append(addresses, n.MgmtAddress)
		}
	}
	return addresses
}

// Dial implements [Cluster].
func (l Lab) Dial(ctx context.Context, network, address string) (c net.Conn, err error) {
	err = l.Client.InNetwork(ctx, lab.SupervisorName, func() error {
		c, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return c, err
}

// Report writes to the log and to the lab's status.
func (l Lab) Report(ports []lab.HostPort) {
	for _, p := range ports {
		if p.Error != "" {
			l.Log.Print(p)
		}
	}
	if err := l.Client.SetHostPorts(ports); err != nil {
		l.Log.Printf("record the ports: %v", err)
	}
}
