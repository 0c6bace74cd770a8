package api

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// SPICE reaches the SPICE displays of this node's running guests.
type SPICE interface {
	// SetSPICEPassword replaces the display's password by one that expires after ttl. Open sessions continue.
	SetSPICEPassword(ctx context.Context, id model.VMID, password string, ttl time.Duration) (SPICEDisplay, error)
	// DialSPICE opens one unencrypted channel, on which QEMU asks for the password. The caller closes it.
	DialSPICE(ctx context.Context, id model.VMID) (io.ReadWriteCloser, error)
}

// SPICEDisplay describes a display and the node that serves it.
type SPICEDisplay struct {
	GuestName string
	// ProxyHost and ProxyPort are the management address and the API port of the node.
	ProxyHost, ProxyPort string
	// Certificate is the node's cluster certificate. Its Leaf is set, and its chain ends with the cluster CA.
	Certificate tls.Certificate
}

// SPICEConfig is the response of spiceproxy: the settings of a virt-viewer connection file.
type SPICEConfig struct {
	Type  string `json:"type"`
	Title string `json:"title"`
	// Host is the ticket, which the viewer sends to the proxy as the host to connect to.
	Host        string `json:"host"`
	TLSPort     int    `json:"tls-port"`
	Proxy       string `json:"proxy"`
	Password    string `json:"password"`
	HostSubject string `json:"host-subject"`
	// CA is in PEM format, with each line break written as \n.
	CA               string `json:"ca"`
	DeleteThisFile   int    `json:"delete-this-file"`
	SecureAttention  string `json:"secure-attention"`
	ToggleFullscreen string `json:"toggle-fullscreen"`
	ReleaseCursor    string `json:"release-cursor"`
}

// File returns the connection file (.vv) that remote-viewer opens.
func (c SPICEConfig) File() []byte {
	file := []byte("[virt-viewer]\n")
	oneLine := strings.NewReplacer("\n", " ", "\r", " ")
	for _, setting := range []struct {
		key   string
		value any
	}{
		{"type", c.Type},
		{"title", c.Title},
		{"host", c.Host},
		{"tls-port", c.TLSPort},
		{"proxy", c.Proxy},
		{"password", c.Password},
		{"host-subject", c.HostSubject},
		{"ca", c.CA},
		{"delete-this-file", c.DeleteThisFile},
		{"secure-attention", c.SecureAttention},
		{"toggle-fullscreen", c.ToggleFullscreen},
		{"release-cursor", c.ReleaseCursor},
	} {
		file = fmt.Appendf(file, "%s=%s\n", setting.key, oneLine.Replace(fmt.Sprint(setting.value)))
	}
	return file
}
