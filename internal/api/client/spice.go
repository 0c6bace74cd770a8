package client

import (
	"context"
	"net"
	"net/url"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// SPICEProxy returns the settings with which a viewer opens a guest's SPICE display. proxy is the host of a node
// through which the viewer connects. For "", that is the address that c uses, or the guest's node if c uses a socket.
func (c *Client) SPICEProxy(ctx context.Context, node string, id model.VMID, proxy string) (api.SPICEConfig, error) {
	params := url.Values{}
	if proxy != "" {
		params.Set("proxy", proxy)
	}
	var config api.SPICEConfig
	if err := c.post(ctx, c.guestPath(node, id)+"/spiceproxy", params, &config); err != nil {
		return config, err
	}
	// Without a port, the address is that of a reverse proxy or of the socket, and neither carries SPICE.
	if base, err := url.Parse(c.base); err == nil && proxy == "" && base.Port() != "" {
		config.Proxy = "http://" + net.JoinHostPort(base.Hostname(), base.Port())
	}
	return config, nil
}
