package apitest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/netip"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/storage"
)

// machine is an old one with two disks.
func machine() api.Machine {
	return api.Machine{
		Processor: "QEMU Virtual CPU", MHz: "2100.000", Sockets: 1, Cores: 2, Load: []string{"0.10", "0.20", "0.30"}, Kernel: "6.1.0-40-amd64", KernelOf: "#1 SMP",
		Root: storage.Capacity{Total: 32 << 30, Used: 4 << 30, Available: 26 << 30}, Swap: storage.Capacity{Total: 1 << 30, Available: 1 << 30},
	}
}

type surroundingsRole struct{ f *Fake }

// Interfaces implements api.Surroundings.
func (r surroundingsRole) Interfaces(context.Context) ([]api.Interface, error) {
	return []api.Interface{
		{Name: "eno1", Kind: "eth", Up: true, MTU: 1500},
		{Name: "eno1.7", Kind: "vlan", MTU: 1500, Tag: 7, Parent: "eno1"},
		{
			Name: "vmbr0", Kind: "bridge", Up: true, MTU: 1500, Ports: []string{"eno1"}, Filters: true,
			Addresses: []netip.Prefix{netip.MustParsePrefix("10.10.1.1/24"), netip.MustParsePrefix("2001:db8::1/64")},
			Gateways:  []netip.Addr{netip.MustParseAddr("10.10.1.254"), netip.MustParseAddr("2001:db8::fe")},
		},
	}, r.f.fail("Surroundings.Interfaces")
}

// BlockDevices implements api.Surroundings.
func (r surroundingsRole) BlockDevices(context.Context) ([]api.BlockDevice, error) {
	part := api.BlockDevice{Path: "/dev/nvme0n1p1", Parent: "/dev/nvme0n1", Size: 1 << 30, GPT: true, Mounted: true, Use: "ext4"}
	return []api.BlockDevice{
		{Path: "/dev/nvme0n1", Size: 2 << 30, Model: "fast", GPT: true, Use: "partitions", Partitions: []api.BlockDevice{part}},
		{Path: "/dev/sda", Size: 4 << 30, Rotates: true},
	}, r.f.fail("Surroundings.BlockDevices")
}

// Resolver implements api.Surroundings.
func (r surroundingsRole) Resolver() (servers []string, search string, err error) {
	return []string{"192.0.2.1", "192.0.2.2"}, "example.org", r.f.fail("Surroundings.Resolver")
}

// SetResolver implements api.Surroundings.
func (r surroundingsRole) SetResolver(servers []string, search string) error {
	return r.f.call("Surroundings.SetResolver", "%s %q", servers, search)
}

// Certificate implements api.Surroundings.
func (r surroundingsRole) Certificate() (*x509.Certificate, error) {
	return &x509.Certificate{
		Raw: []byte("certificate"), Subject: pkix.Name{CommonName: "n1"}, Issuer: pkix.Name{CommonName: "demo"}, DNSNames: []string{"n1"},
		NotBefore: time.Unix(Start, 0), NotAfter: time.Unix(Start+3600, 0), PublicKey: &ecdsa.PublicKey{Curve: elliptic.P256()},
	}, r.f.fail("Surroundings.Certificate")
}

// OwnCertificate implements api.Surroundings.
func (r surroundingsRole) OwnCertificate() (own *x509.Certificate) {
	r.f.Change(func() { own = r.f.Own })
	return own
}

// SetOwnCertificate implements api.Surroundings.
func (r surroundingsRole) SetOwnCertificate(chain, key string) error {
	err := r.f.call("Surroundings.SetOwnCertificate", "%s %s", chain, key)
	if err == nil {
		r.f.Change(func() {
			r.f.Own = &x509.Certificate{Raw: []byte(chain), Subject: pkix.Name{CommonName: chain}, NotBefore: time.Unix(Start, 0), NotAfter: time.Unix(Start+3600, 0)}
		})
	}
	return err
}

// RemoveOwnCertificate implements api.Surroundings.
func (r surroundingsRole) RemoveOwnCertificate() error {
	r.f.Change(func() { r.f.Own = nil })
	return r.f.call("Surroundings.RemoveOwnCertificate", "")
}

// NodeConfig implements api.NodeConfig.
func (r surroundingsRole) NodeConfig() (map[string]string, string, error) {
	return map[string]string{"description": "in the cellar"}, digest, r.f.fail("Notes.NodeNote")
}

// EditNodeConfig implements api.NodeConfig.
func (r surroundingsRole) EditNodeConfig(_ context.Context, e api.Edit) error {
	return r.f.call("Notes.SetNodeNote", "%q %s", e.Set["description"], e.Digest)
}
