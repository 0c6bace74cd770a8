package apitest

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/netconf"
)

// networkRole edits an interfaces file in memory. It starts empty, so that the kernel's interfaces are listed.
type networkRole struct {
	f *Fake

	mu              sync.Mutex
	current, staged *netconf.Config
}

func newNetworkRole(f *Fake) *networkRole {
	empty, _ := netconf.Parse("", nil)
	return &networkRole{f: f, current: empty, staged: empty}
}

// NetworkConfig implements api.NodeNetwork.
func (r *networkRole) NetworkConfig() (api.NetworkConfig, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return api.NetworkConfig{
		NetworkStatus: api.NetworkStatus{Manager: "ifupdown2", Changes: netconf.Diff(r.current, r.staged)},
		Current:       r.current.Interfaces(), Staged: r.staged.Interfaces(),
	}, r.f.fail("Network.NetworkConfig")
}

// EditNetwork implements api.NodeNetwork.
func (r *networkRole) EditNetwork(_ context.Context, edit func(*netconf.Config, netconf.Host) (*netconf.Config, error)) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, err := edit(r.staged, netconf.Host{Links: map[string]string{"eno1": "eth", "eno2": "eth", "vmbr0": "bridge"}})
	if err == nil {
		err = r.f.call("Network.EditNetwork", "")
	}
	if err == nil {
		r.staged = next
	}
	return err
}

// ApplyNetwork implements api.NodeNetwork.
func (r *networkRole) ApplyNetwork(ctx context.Context, wait time.Duration) (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.f.call("Network.ApplyNetwork", "%v", wait); err != nil {
		return "", err
	}
	r.current = r.staged
	return r.f.task(ctx, "srvreload", 0, false), nil
}

// RevertNetwork implements api.NodeNetwork.
func (r *networkRole) RevertNetwork() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.staged = r.current
	return r.f.call("Network.RevertNetwork", "")
}
