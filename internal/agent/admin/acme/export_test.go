package acme

import (
	"context"
	"net/http"

	"sauh.dev/sauh/internal/core/acmeconf"
)

// ProviderRecord gives the external tests a provider that sends its requests to their client.
func (s *Service) ProviderRecord(
	p acmeconf.Plugin, h *http.Client, domain string,
) (func(context.Context, bool) error, error) {
	return s.providerRecord(p, h, domain, "token", "token.thumbprint")
}

var WithoutCredentials = withoutCredentials
