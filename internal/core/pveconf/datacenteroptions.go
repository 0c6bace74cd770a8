package pveconf

import (
	"errors"
	"maps"
	"math"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// DatacenterKeys returns the keys of datacenter.cfg that take effect.
func DatacenterKeys() []string {
	return strings.Fields("ha crs failures-to-tolerate memory-overcommit migration convergence multipath bwlimit " +
		"keyboard console tag-style description next-id mac_prefix max_workers http_proxy registered-tags " +
		"user-tag-access email_from forward-address")
}

// ForeignDatacenterKeys returns Proxmox VE's other keys. They are accepted only with values that match Sauh's
// behaviour.
func ForeignDatacenterKeys() []string {
	return append(slices.Sorted(maps.Keys(foreignReasons())), "migration_unsecure")
}

func foreignReasons() map[string]string {
	return map[string]string{
		"consent-text": "the login page shows no consent text",
		"fencing":      "nodes are always fenced by their watchdog, and also by the devices in ha/fence.cfg",
		"language":     "the web UI follows the browser's language, and each user can change it there",
		"location":     "the web UI does not show locations",
		"notify":       "notifications follow the matchers in notifications.cfg",
		"replication":  "replication always uses the encrypted connection between the agents",
		"u2f":          "TOTP and recovery keys are the only second factors",
		"webauthn":     "TOTP and recovery keys are the only second factors",
	}
}

// DatacenterOf returns a file with these options.
func DatacenterOf(values map[string]string) Datacenter {
	var d Datacenter
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if !strings.ContainsAny(values[key], "\r\n") {
			d = d.With(key, values[key])
		}
	}
	return d
}

// CheckDatacenterOption returns an *model.InvalidError without a line for an invalid value. It accepts unknown keys.
func CheckDatacenterOption(key, value string) error {
	if value == "" {
		return nil
	}
	d := Datacenter{}.With(key, value)
	var err error
	switch key {
	case "keyboard":
		err = Validate(key, value)
	case "console":
		err = settingOf(key, key, value, "html5", "xtermjs", "applet", "vv")
	case "tag-style":
		_, err = d.tagStyle()
	case "next-id":
		_, _, err = d.IDRange()
	case "mac_prefix":
		if !macPrefix.MatchString(value) {
			err = model.Invalidf(key, "%s is not a unicast MAC address prefix; use one to three hexadecimal bytes "+
				"with an even first byte, such as BC:24:11", quote(value))
		}
	case "max_workers":
		_, err = parseInt(key, value, 1, math.MaxInt32)
	case "email_from":
		if d.EmailFrom() == "" {
			err = model.Invalidf(key, "%s is not an email address; use a form such as sauh@example.com", quote(value))
		}
	case "forward-address":
		if d.ForwardAddress() == "" {
			err = model.Invalidf(key, "%s is not an IPv4 address or a host name; omit any scheme and port",
				quote(value))
		}
	case "http_proxy":
		_, err = d.HTTPProxy()
	case "registered-tags", "user-tag-access":
		_, err = d.TagAccess()
	case "migration_unsecure":
		_, err = parseBool(key, value)
	default:
		if _, err = d.HA(); err == nil {
			_, err = d.Migration()
		}
	}
	if invalid, ok := errors.AsType[*model.InvalidError](err); ok {
		return model.Invalidf(invalid.Param, "%s", invalid.Msg)
	}
	return err
}

// WhyIgnored says why an option, or a part of it, has no effect. It returns "" if all of it takes effect.
func WhyIgnored(key, value string) string {
	switch setting := key + ": " + strings.TrimPrefix(value, "type="); {
	case setting == "fencing: watchdog", setting == "replication: secure", key == "migration_unsecure":
		return ""
	case setting == "console: vv":
		return "the web UI cannot open SPICE by default; use html5 (display) or xtermjs (serial console)"
	case key == "tag-style" && strings.Contains(","+value, ",shape=") && !strings.Contains(value, "shape=circle"):
		return "shape is ignored, because the web UI shows all tags in one shape"
	case slices.Contains(DatacenterKeys(), key):
		return ""
	case foreignReasons()[key] != "":
		return foreignReasons()[key]
	}
	return unknownOption(key, append(DatacenterKeys(), ForeignDatacenterKeys()...))
}

// Check returns the first invalid value as an *model.InvalidError with its line. It skips the values that are unchanged
// from old, unless HA or migrations need them.
func (d Datacenter) Check(old Datacenter) error {
	for _, key := range d.Keys() {
		value, line, _ := d.Get(key)
		if was, _, _ := old.Get(key); was == value {
			continue
		}
		if err := CheckDatacenterOption(key, value); err != nil {
			return atLine(err, key, line)
		}
	}
	if _, err := d.HA(); err != nil {
		return err
	}
	_, err := d.Migration()
	return err
}

// Ignored lists the options that have no effect, including those with invalid values.
func (d Datacenter) Ignored() (out []Loss) {
	for _, key := range d.Keys() {
		value, _, _ := d.Get(key)
		if invalid, ok := errors.AsType[*model.InvalidError](CheckDatacenterOption(key, value)); ok {
			out = append(out, Loss{key, invalid.Msg})
		} else if why := WhyIgnored(key, value); why != "" {
			out = append(out, Loss{key, why})
		}
	}
	return out
}

// defaultUpperID is where Proxmox VE's search for a free guest ID ends.
const defaultUpperID = 1_000_000

// IDRange returns next-id: the range in which free guest IDs are suggested, without upper itself.
func (d Datacenter) IDRange() (lower, upper model.VMID, err error) {
	bounds := map[string]int64{"lower": int64(model.MinVMID), "upper": defaultUpperID}
	err = d.props("next-id", []string{"lower", "upper"}, func(key, value string) (err error) {
		bounds[key], err = parseInt("next-id", value, int64(model.MinVMID), int64(model.MaxVMID)+1)
		return err
	})
	if err == nil && bounds["lower"] >= bounds["upper"] {
		err = model.Invalidf("next-id", "the range from %d to %d is empty; set upper to more than lower",
			bounds["lower"], bounds["upper"])
	}
	if err != nil {
		return model.MinVMID, defaultUpperID, err
	}
	return model.VMID(bounds["lower"]), model.VMID(bounds["upper"]), nil
}

// macPrefix can end in half a byte, as in Proxmox VE.
var macPrefix = regexp.MustCompile(`^(?i:[0-9a-f][02468ace](:[0-9a-f]{2}){0,2}(:[0-9a-f]?)?)$`)

// MACPrefix returns how generated MAC addresses start, in upper case. The default is that of Proxmox VE.
func (d Datacenter) MACPrefix() string {
	if prefix, _, _ := d.Get("mac_prefix"); macPrefix.MatchString(prefix) {
		return strings.ToUpper(prefix)
	}
	return "BC:24:11"
}

// MaxWorkers returns how many guests a bulk action handles at once, or 0 if max_workers is unset or invalid.
func (d Datacenter) MaxWorkers() int64 {
	value, _, _ := d.Get("max_workers")
	n, _ := parseInt("max_workers", value, 1, math.MaxInt32)
	return n
}

var emailFrom = regexp.MustCompile(`^\w[\w.+~=-]{0,63}(@\w[\w.-]{0,252})?$`)

// EmailFrom returns the default sender of sendmail targets, or "" if it is not set or invalid.
func (d Datacenter) EmailFrom() string {
	value, _, _ := d.Get("email_from")
	return emailFrom.FindString(value)
}

var forwardAddress = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?$`)

// ForwardAddress returns where clients reach port forwards, or "" if it is not set or invalid.
func (d Datacenter) ForwardAddress() string {
	value, _, _ := d.Get("forward-address")
	return forwardAddress.FindString(value)
}

// HTTPProxy returns the proxy, or nil. The error does not quote the value, which can have a password.
func (d Datacenter) HTTPProxy() (*url.URL, error) {
	value, _, _ := d.Get("http_proxy")
	if value == "" {
		return nil, nil
	}
	u, err := url.Parse(value)
	if err != nil || u.Scheme != "http" || u.Hostname() == "" {
		return nil, model.Invalidf("http_proxy",
			"invalid proxy; use http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")
	}
	return u, nil
}
