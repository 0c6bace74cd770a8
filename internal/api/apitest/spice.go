package apitest

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"math/big"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// spiceRole gives every guest a SPICE display that behaves like its serial port.
type spiceRole struct{ f *Fake }

func (r spiceRole) SetSPICEPassword(
	_ context.Context, id model.VMID, _ string, life time.Duration,
) (api.SPICEDisplay, error) {
	if err := r.f.call("SPICE.SetSPICEPassword", "%d %s", id, life); err != nil {
		return api.SPICEDisplay{}, err
	}
	r.f.mu.Lock()
	node, name := r.f.Cluster.Local, r.f.Configs[id].Values["name"]
	r.f.mu.Unlock()
	certificate, err := selfSigned(node)
	return api.SPICEDisplay{GuestName: name, ProxyHost: "10.10.1.1", ProxyPort: "8006", Certificate: certificate}, err
}

func (r spiceRole) DialSPICE(ctx context.Context, id model.VMID) (io.ReadWriteCloser, error) {
	if err := r.f.call("SPICE.DialSPICE", "%d", id); err != nil {
		return nil, err
	}
	return guestsRole(r).Console(ctx, id, "serial0")
}

// selfSigned returns the same certificate each time; it is its own CA.
func selfSigned(node string) (tls.Certificate, error) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{Organization: []string{"Sauh"}, CommonName: node},
		DNSNames: []string{node}, NotBefore: time.Unix(0, 0), NotAfter: time.Unix(Start, 0).AddDate(100, 0, 0),
	}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}
