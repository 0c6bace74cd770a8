package client

import (
	"context"
	"net/url"
	"strconv"

	"sauh.dev/sauh/internal/api"
)

const sdnPath = "/cluster/sdn"

// Networks lists the guest networks that the caller may use or audit.
func (c *Client) Networks(ctx context.Context) (list []api.GuestNetwork, err error) {
	err = c.get(ctx, "/sauh/sdn/networks", nil, &list)
	return list, err
}

// CreateNetwork creates a private network, and returns when the online nodes have it.
func (c *Client) CreateNetwork(ctx context.Context, r api.NetworkRequest) (n api.GuestNetwork, err error) {
	params := url.Values{"name": {r.Name}}
	if r.Subnet.IsValid() {
		params.Set("subnet", r.Subnet.String())
	}
	if r.NoNAT {
		params.Set("nat", "0")
	}
	err = c.post(ctx, "/sauh/sdn/networks", params, &n)
	return n, err
}

// DeleteNetwork removes a guest network that no guest uses.
func (c *Client) DeleteNetwork(ctx context.Context, name string) error {
	return c.del(ctx, "/sauh/sdn/networks/"+esc(name), nil, nil)
}

// NetworkAddresses lists the addresses in the guest networks.
func (c *Client) NetworkAddresses(ctx context.Context) (list []api.NetworkAddress, err error) {
	err = c.get(ctx, sdnPath+"/ipams/pve/status", nil, &list)
	return list, err
}

// NetworkChanges returns the pending changes of zones, VNets and subnets.
func (c *Client) NetworkChanges(ctx context.Context) (changes api.NetworkChanges, err error) {
	err = c.get(ctx, "/sauh/sdn/changes", nil, &changes)
	return changes, err
}

// ApplySDN activates the pending changes, and returns the task that waits for the nodes.
func (c *Client) ApplySDN(ctx context.Context) (upid string, err error) {
	err = c.put(ctx, sdnPath, nil, &upid)
	return upid, err
}

// RollBackSDN discards the pending changes.
func (c *Client) RollBackSDN(ctx context.Context) error {
	return c.post(ctx, sdnPath+"/rollback", nil, nil)
}

// UnlockSDN releases the lock on the configuration, whoever holds it.
func (c *Client) UnlockSDN(ctx context.Context) error {
	return c.del(ctx, sdnPath+"/lock", url.Values{"force": {"1"}}, nil)
}

// Forwards lists the port forwards of the guests that the caller may see.
func (c *Client) Forwards(ctx context.Context) (list []api.PortForward, err error) {
	err = c.get(ctx, "/sauh/sdn/forwards", nil, &list)
	return list, err
}

// AddForward creates a port forward. Only VMID and GuestPort are required; the result has what the server chose.
func (c *Client) AddForward(ctx context.Context, f api.PortForward) (added api.PortForward, err error) {
	params := url.Values{"vmid": {f.VMID.String()}, "guest-port": {strconv.Itoa(f.GuestPort)}}
	if f.Port != 0 {
		params.Set("port", strconv.Itoa(f.Port))
	}
	for name, value := range map[string]string{"protocol": f.Protocol, "network": f.Network, "source": f.Source} {
		if value != "" {
			params.Set(name, value)
		}
	}
	err = c.post(ctx, "/sauh/sdn/forwards", params, &added)
	return added, err
}

// RemoveForward deletes a port forward.
func (c *Client) RemoveForward(ctx context.Context, protocol string, port int) error {
	return c.del(ctx, "/sauh/sdn/forwards/"+esc(protocol)+"/"+strconv.Itoa(port), nil, nil)
}

// ReserveAddress gives an address in a network to a MAC address or, if mac is "", keeps it from being leased.
func (c *Client) ReserveAddress(ctx context.Context, n api.GuestNetwork, address, mac string) error {
	params := url.Values{"zone": {n.Zone}, "ip": {address}}
	if mac != "" {
		params.Set("mac", mac)
	}
	return c.post(ctx, sdnPath+"/vnets/"+esc(n.Name)+"/ips", params, nil)
}

// ReleaseAddress deletes a reservation.
func (c *Client) ReleaseAddress(ctx context.Context, n api.GuestNetwork, address string) error {
	return c.del(ctx, sdnPath+"/vnets/"+esc(n.Name)+"/ips", url.Values{"zone": {n.Zone}, "ip": {address}}, nil)
}
