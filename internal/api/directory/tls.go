package directory

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/core/access"
)

// maxPEMBytes is several times the size of a distribution's CA bundle.
const maxPEMBytes = 2 << 20

func tlsConfig(d access.Directory, server string) (*tls.Config, error) {
	host, _, _ := net.SplitHostPort(server) // package access supplies a valid host:port
	config := &tls.Config{ServerName: host, InsecureSkipVerify: !d.Verify, MinVersion: map[string]uint16{
		"tlsv1": tls.VersionTLS10, "tlsv1_1": tls.VersionTLS11, "tlsv1_2": tls.VersionTLS12,
		"tlsv1_3": tls.VersionTLS13,
	}[d.MinTLS]}
	if d.Verify && d.CAPath != "" {
		if config.RootCAs = readCAs(d.CAPath); config.RootCAs == nil {
			return nil, fmt.Errorf("capath %s has no PEM certificate on this node", d.CAPath)
		}
	}
	if d.Cert != "" {
		pair, err := tls.X509KeyPair(readPEM(d.Cert), readPEM(d.CertKey))
		if err != nil { // its text may quote the files
			return nil, fmt.Errorf("%s and %s are not a PEM certificate and its key on this node", d.Cert, d.CertKey)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// readCAs reads a file, or the files in a directory. It returns nil if they have no certificate.
func readCAs(path string) *x509.CertPool {
	pool := x509.NewCertPool()
	found := pool.AppendCertsFromPEM(readPEM(path))
	entries, _ := os.ReadDir(path) // it may be a file
	for _, e := range entries {
		found = pool.AppendCertsFromPEM(readPEM(filepath.Join(path, e.Name()))) || found
	}
	if !found {
		return nil
	}
	return pool
}

// readPEM returns nil for anything but a small, regular file: opening a device such as the watchdog has effects.
func readPEM(path string) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() == 0 ||
		info.Size() > maxPEMBytes {
		return nil
	}
	data, _ := os.ReadFile(path) // the callers report a file without content
	return data
}
