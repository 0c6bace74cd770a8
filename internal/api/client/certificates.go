package client

import (
	"context"
	"net/http"
)

// SetCertificate installs or replaces a node's custom certificate. chain and key are PEM; an empty key keeps the
// current one.
func (c *Client) SetCertificate(ctx context.Context, node, chain, key string) error {
	v := values("certificates", chain, "force", "1")
	if key != "" {
		v.Set("key", key)
	}
	return c.post(ctx, "/nodes/"+esc(node)+"/certificates/custom", v, nil)
}

// RemoveCertificate removes a node's custom certificate, so that it serves only its cluster certificate.
func (c *Client) RemoveCertificate(ctx context.Context, node string) error {
	return c.do(ctx, http.MethodDelete, "/nodes/"+esc(node)+"/certificates/custom", nil, nil)
}
