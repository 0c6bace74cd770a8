package client

import (
	"context"
	"net/http"
)

// SetCertificate gives a node a certificate of its own, in place of one that it has. Both are PEM; without a key it is the present one's.
func (c *Client) SetCertificate(ctx context.Context, node, chain, key string) error {
	v := values("certificates", chain, "force", "1")
	if key != "" {
		v.Set("key", key)
	}
	return c.post(ctx, "/nodes/"+esc(node)+"/certificates/custom", v, nil)
}

// RemoveCertificate has a node show the cluster's certificate to everybody again.
func (c *Client) RemoveCertificate(ctx context.Context, node string) error {
	return c.do(ctx, http.MethodDelete, "/nodes/"+esc(node)+"/certificates/custom", nil, nil)
}
