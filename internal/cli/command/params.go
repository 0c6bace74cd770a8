package cli

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/schema"
)

// unknownParams are the parameters that the API refuses with one of these words, by name.
func unknownParams(err error, words ...string) (names []string) {
	var refused *client.Error
	if !errors.As(err, &refused) || refused.Status != http.StatusBadRequest {
		return nil
	}
	for name, why := range refused.Errors {
		if slices.ContainsFunc(words, func(w string) bool { return strings.Contains(why, w) }) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// undefined and unsupported are how the API refuses a parameter that nobody knows, and one that Proxmox VE alone has.
const (
	undefined   = "not defined in schema"
	unsupported = "does not support this parameter"
)

// meantParams are the parameters of a method that a person may have meant by one that it does not have.
func meantParams(m *schema.Method, name, prefix string) []string {
	if m == nil || m.Param(name) != nil {
		return nil
	}
	number := name[len(strings.TrimRight(name, "0123456789")):]
	var all []string
	for _, p := range m.Params {
		all = append(all, strings.Replace(p.Name, "[n]", number, 1))
	}
	return meantOf(all, name, prefix)
}

// noSetting says which keys of a guest's configuration there are not; any other error stays as it is.
func noSetting(cmd *cobra.Command, err error) error {
	names := unknownParams(err, undefined)
	if len(names) == 0 {
		return err
	}
	meant := meantParams(schema.Load().Find(http.MethodPut, segments("/nodes/{node}/qemu/{vmid}/config")), names[0], "")
	return usageError(cmd, "guests have no setting '%s'%s", names[0], perhaps(meant))
}
