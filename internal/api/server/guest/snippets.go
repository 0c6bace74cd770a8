package guest

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

func snippetsOf(cicustom string) []string {
	custom, _ := pveconf.ParseCICustom(cicustom) // mayUseSnippetStorages reports an error
	return slices.DeleteFunc([]string{custom.Meta, custom.Network, custom.User, custom.Vendor},
		func(volume string) bool { return volume == "" })
}

// mayReadSnippets checks the snippets that a request gives a guest, other than those in existing, which the guest
// already uses. A snippet has no owner and may hold the secrets of any guest, so the caller must manage its storage or
// all guests.
func mayReadSnippets(c *rest.Call, existing []string) error {
	if c.Caller.On("/vms")["VM.Config.Cloudinit"] {
		return nil
	}
	for _, volume := range snippetsOf(c.Args["cicustom"]) {
		storage, _, _ := strings.Cut(volume, ":")
		if err := c.Caller.Need("/storage/"+storage, "Datastore.Allocate"); err != nil &&
			!slices.Contains(existing, volume) {
			return fmt.Errorf("%w; ask an administrator to set cicustom on the guest, or on a template that you clone",
				err)
		}
	}
	return nil
}

// mayChangeSnippets is [mayReadSnippets] for an existing guest.
func (h *Config) mayChangeSnippets(ctx context.Context, c *rest.Call) error {
	if c.Args["cicustom"] == "" {
		return nil
	}
	cfg, err := h.guests.Config(ctx, c.Args.VMID())
	if err != nil {
		return err
	}
	return mayReadSnippets(c, append(snippetsOf(cfg.Values["cicustom"]), snippetsOf(nextValues(cfg)["cicustom"])...))
}
