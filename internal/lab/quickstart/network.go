package quickstart

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab"
)

// networkName is the private network, which new guests get by default.
const networkName = "private"

// addNetwork creates the private network and opens the cluster's port forwards on the host. A node on which the network
// does not work is only reported, since the lab's test guests are on vmbr0.
func (s *setup) addNetwork(ctx context.Context) error {
	s.progress("creating the guest network %s", networkName)
	if err := s.ensure(ctx, "create the network "+networkName, firstNode(), s.createNetwork); err != nil {
		return err
	}
	for _, n := range s.network.Nodes {
		if n.Status == api.NetworkError {
			s.progress("  the network does not work on %s: %s", n.Node, n.Message)
		}
	}
	if err := s.ensure(ctx, "set the address of port forwards", firstNode(), setForwardAddress); err != nil {
		return err
	}
	if s.lab.ServiceRunning(lab.PortsService) {
		return nil // keep its connections open
	}
	return s.startService(ctx, lab.PortsService)
}

func (s *setup) createNetwork(ctx context.Context, c *client.Client) error {
	list, err := c.Networks(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(list, func(n api.GuestNetwork) bool { return n.Name == networkName }); i >= 0 {
		s.network = list[i]
		return nil
	}
	s.network, err = c.CreateNetwork(ctx, api.NetworkRequest{Name: networkName})
	return err
}

// setForwardAddress sets the address of port forwards, unless the user has set one.
func setForwardAddress(ctx context.Context, c *client.Client) error {
	const key = "forward-address"
	options, err := c.Options(ctx)
	if err != nil || options[key] != "" {
		return err
	}
	return c.SetOptions(ctx, api.Edit{Set: map[string]string{key: "127.0.0.1"}})
}

// setInternet applies the internet option. It runs before the guests start, so that they get the right name server.
func (s *setup) setInternet(ctx context.Context) error {
	if s.state.Internet {
		s.progress("connecting the lab to the internet")
	}
	return s.lab.SetInternet(ctx, s.state.Internet)
}

// startService runs `sauh lab serve` on the host.
func (s *setup) startService(ctx context.Context, name string, flags ...string) error {
	argv := append([]string{s.lab.Binary(), "lab", "--name", s.Name, "serve", name}, flags...)
	return s.lab.StartService(ctx, name, argv...)
}
