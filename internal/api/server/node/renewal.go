package node

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// RenewalRoutes returns the route that renews a node's certificate from the cluster's CA.
func RenewalRoutes(certificates api.NodeCertificates) []rest.Route {
	return []rest.Route{
		rest.OnNode("POST /sauh/nodes/{node}/certificate/renew", func(ctx context.Context, _ *rest.Call) (any, error) {
			cert, err := certificates.RenewCertificate(ctx)
			if err != nil {
				return nil, err
			}
			return certificateRow("pve-ssl.pem", cert), nil
		}),
	}
}
