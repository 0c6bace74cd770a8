package client

import (
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/core/vzdump"
)

// backupForm encodes parameters that are in the form that package vzdump reads.
func backupForm(params map[string]string) url.Values {
	form := url.Values{}
	for key, value := range params {
		if form.Set(key, value); key == vzdump.ExcludePath {
			form[key] = strings.Split(value, "\n")
		}
	}
	return form
}
