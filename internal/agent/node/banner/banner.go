// Package banner writes the text above the login prompt of a node's console: where the web UI is, and how to recognize
// its certificate. It only writes a file in the format of agetty(8); a link in /etc/issue.d makes agetty show it.
package banner

import (
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// Banner is what the console shows. Its names are validated, so they contain none of agetty's escapes.
type Banner struct {
	Node    string
	Cluster string // "" for none
	URL     string
	// Unavailable means that the agent cannot listen at URL.
	Unavailable bool
	// Cert is what most clients get. BrowserCert is what Chromium and Safari get; nil if it is the same.
	Cert, BrowserCert *x509.Certificate
}

// Fingerprint returns the SHA-256 of a certificate in the form AB:CD:….
func Fingerprint(cert *x509.Certificate) string {
	return strings.ReplaceAll(fmt.Sprintf("% X", sha256.Sum256(cert.Raw)), " ", ":")
}

// String returns the text, which fits a console of 80 columns and 24 rows.
func (b Banner) String() string {
	var s strings.Builder
	cluster, purpose := b.Cluster, ""
	if cluster == "" {
		cluster, purpose = "none", " to create or join a cluster"
	}
	fmt.Fprintf(&s, "Sauh node: %s\nCluster:   %s\nWeb UI:    %s\n\n", b.Node, cluster, b.URL)
	if b.Unavailable {
		s.WriteString(
			"The web UI cannot start. Log in here, and check 'ip address' and\n'journalctl -u sauh-agent'.\n\n",
		)
	} else {
		fmt.Fprintf(&s, "Open the web UI in a browser, and log in as root%s.\n\n", purpose)
	}
	fingerprint := func(label string, cert *x509.Certificate) {
		const half = len("AB:")*sha256.Size/2 - 1
		f := Fingerprint(cert)
		fmt.Fprintf(&s, "%s:\n  %s\n  %s\n", label, f[:half], f[half+1:])
	}
	fingerprint("Certificate fingerprint (SHA-256)", b.Cert)
	if b.BrowserCert != nil && !b.BrowserCert.Equal(b.Cert) {
		fingerprint("Chrome, Edge and Safari show this one instead", b.BrowserCert)
	}
	return s.String() + "\n"
}

// Write replaces file if its text differs, and then makes agetty read it again by touching reload, if that exists.
func (b Banner) Write(file, reload string) error {
	text := b.String()
	if old, err := os.ReadFile(file); err == nil && string(old) == text {
		return nil
	}
	if err := sys.WriteFile(file, []byte(text)); err != nil {
		return err
	}
	now := time.Now()
	if err := os.Chtimes(reload, now, now); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reload agetty: %w", err)
	}
	return nil
}
