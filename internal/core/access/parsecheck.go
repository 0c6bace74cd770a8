package access

import (
	"encoding/json"
	"fmt"
)

// ParseCheck reads the "permissions" of a method in Proxmox VE's schema. "null", or an object without a check, is
// [RootOnly].
func ParseCheck(text []byte) (Check, error) {
	var top struct {
		User  string          `json:"user"`
		Check json.RawMessage `json:"check"`
	}
	if err := json.Unmarshal(text, &top); err != nil {
		return nil, fmt.Errorf("permissions %s: %w", text, err)
	}
	switch {
	case top.User == "world":
		return Anybody{}, nil
	case top.User == "all":
		return LoggedIn{}, nil
	case top.Check == nil:
		return RootOnly{}, nil
	}
	return parseTest(top.Check)
}

// parseTest reads ["and"|"or", test…] or [name, arguments…, option, value…].
func parseTest(text []byte) (Check, error) {
	var parts []json.RawMessage
	if err := json.Unmarshal(text, &parts); err != nil || len(parts) < 2 {
		return nil, fmt.Errorf("%s is not a permission check", text)
	}
	var name string
	_ = json.Unmarshal(parts[0], &name) // a non-string matches no case below
	switch name {
	case "and", "or":
		return parseSeveral(name, parts[1:])
	case "perm":
		c := Needs{}
		err := readAll(parts[1:], &c.Path, &c.Privileges)
		options, more := parseOptions(parts[min(3, len(parts)):])
		c.Any, c.Param = options["any"] != "", options["require_param"]
		return c, firstOf(err, more)
	case "userid-param":
		var what string
		err := readAll(parts[1:], &what)
		switch what {
		case "self":
			return Self{}, err
		case "Realm.AllocateUser":
			return AllocateUser{}, err
		}
	case "userid-group":
		c := UserGroup{}
		err := readAll(parts[1:], &c.Privileges)
		options, more := parseOptions(parts[2:])
		c.Groups = options["groups_param"]
		return c, firstOf(err, more)
	case "perm-modify":
		c := Grant{}
		return c, readAll(parts[1:], &c.Path)
	}
	return nil, fmt.Errorf("unknown permission check %s", text)
}

func parseSeveral(name string, parts []json.RawMessage) (Check, error) {
	var all []Check
	for _, p := range parts {
		c, err := parseTest(p)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	if name == "and" {
		return All(all), nil
	}
	return AnyOf(all), nil
}

func readAll(parts []json.RawMessage, into ...any) error {
	if len(parts) < len(into) {
		return fmt.Errorf("%d arguments are missing", len(into)-len(parts))
	}
	for i, v := range into {
		if err := json.Unmarshal(parts[i], v); err != nil {
			return err
		}
	}
	return nil
}

// parseOptions reads alternating names and values.
func parseOptions(parts []json.RawMessage) (map[string]string, error) {
	out := map[string]string{}
	for ; len(parts) >= 2; parts = parts[2:] {
		var name string
		var value any
		if err := readAll(parts, &name, &value); err != nil {
			return nil, err
		}
		switch name {
		case "any", "require_param", "groups_param":
			out[name] = fmt.Sprint(value)
		default:
			return nil, fmt.Errorf("unknown option %s", name)
		}
	}
	return out, nil
}

func firstOf(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}
