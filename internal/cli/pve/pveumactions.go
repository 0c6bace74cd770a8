package pve

import (
	"encoding/json"
	"errors"
	"maps"
	"net/url"
	"slices"

	"sauh.dev/sauh/internal/cli/output"
)

// formatOptions are Proxmox VE's FORMAT_OPTIONS, for commands that do not print a list.
const formatOptions = "human-readable? noborder? noheader? output-format quiet?"

// callFormatted calls a method and prints its response as JSON or, with --output-format text, as a table.
func (r *pveRun) callFormatted(
	call string, table func(map[string]any) (rows []map[string]any, columns []string),
) error {
	if !r.params.Has("output-format") {
		r.params.Set("output-format", "json-pretty")
	}
	format, err := r.format()
	if err != nil {
		return err
	}
	data, err := r.call(call)
	if err != nil || format.quiet == "1" || len(data) == 0 || string(data) == "null" {
		return err
	}
	objects, err := pveRows(slices.Concat([]byte("["), data, []byte("]")))
	switch {
	case err != nil:
		return err
	case format.format == "yaml":
		return output.YAML(r.env.Stdout, objects[0])
	case format.format == "text":
		rows, columns := table(objects[0])
		return format.print(r.env, rows, columns)
	}
	return showJSON(r, data)
}

func changeToken(call string) func(*pveRun) error {
	return func(r *pveRun) error {
		return r.callFormatted(call, func(token map[string]any) (rows []map[string]any, columns []string) {
			for key, value := range token {
				if info, isObject := value.(map[string]any); isObject {
					encoded, _ := json.Marshal(info) // it was decoded from JSON
					value = string(encoded)
				}
				rows = append(rows, map[string]any{"key": key, "value": value})
			}
			return rows, []string{"key", "value"}
		})
	}
}

const permissionsCall = "GET /access/permissions"

// showPermissions prints the privileges of a user or token. In a table, (*) marks those that propagate.
func showPermissions(r *pveRun) error {
	if r.params.Has("tokenid") {
		r.params.Set("userid", r.params.Get("userid")+"!"+r.params.Get("tokenid"))
		r.params.Del("tokenid")
	}
	return r.callFormatted(permissionsCall, func(paths map[string]any) (rows []map[string]any, columns []string) {
		for path, value := range paths {
			privileges, _ := value.(map[string]any)
			for _, name := range slices.Sorted(maps.Keys(privileges)) {
				if text(privileges[name]) == "1" {
					name += " (*)"
				}
				rows = append(rows, map[string]any{"ACL path": path, "Permissions": name})
			}
		}
		return rows, []string{"ACL path", "Permissions"}
	})
}

// withPassword calls a method that needs a password, which it gets from read unless the command line has one.
func (r *pveRun) withPassword(call string, read func() (string, error)) (json.RawMessage, error) {
	if !r.params.Has("password") {
		password, err := read()
		if err != nil {
			return nil, err
		}
		r.params.Set("password", password)
	}
	return r.call(call)
}

const passwordCall, ticketCall = "PUT /access/password", "POST /access/ticket" //nolint:gosec // API methods

func passwd(r *pveRun) error {
	_, err := r.withPassword(passwordCall, r.env.ReadNewPassword)
	return err
}

func printTicket(r *pveRun) error {
	data, err := r.withPassword(ticketCall, func() (string, error) { return r.env.ReadSecret("password") })
	if err != nil {
		return err
	}
	var response struct{ Ticket string }
	if err := json.Unmarshal(data, &response); err != nil {
		return err
	}
	r.env.Say("%s", response.Ticket) // empty if --path and --privs only verified a ticket
	return nil
}

type secondFactor struct{ ID, Type, Description string }

func (r *pveRun) secondFactors(user string) (factors []secondFactor, err error) {
	data, err := r.c.Call(r.ctx, "GET", "/access/tfa/"+url.PathEscape(user), nil)
	if err == nil {
		err = json.Unmarshal(data, &factors)
	}
	return factors, err
}

func listSecondFactors(r *pveRun) error {
	if err := r.checkOptions("userid"); err != nil {
		return err
	}
	show := func(indent string, factors []secondFactor) {
		for _, f := range factors {
			r.env.Say("%s%-9s %s", indent, f.Type+":", f.ID)
			r.env.Say("%s    %s", indent, f.Description)
		}
	}
	if r.params.Has("userid") {
		factors, err := r.secondFactors(r.params.Get("userid"))
		show("", factors)
		return err
	}
	var users []struct {
		UserID  string
		Entries []secondFactor
	}
	data, err := r.call("GET /access/tfa")
	if err == nil {
		err = json.Unmarshal(data, &users)
	}
	for _, u := range users {
		r.env.Say("%s:", u.UserID)
		show("    ", u.Entries)
	}
	return err
}

// deleteSecondFactors deletes the factor that --id names, or else all of the user's.
func deleteSecondFactors(r *pveRun) error {
	const call = "DELETE /access/tfa/{userid}/{id}"
	if err := r.checkOptions("userid", "id", "password"); err != nil {
		return err
	}
	if r.params.Has("id") {
		_, err := r.call(call)
		return err
	}
	factors, err := r.secondFactors(r.params.Get("userid"))
	if err != nil {
		return err
	}
	slices.Reverse(factors) // recovery keys are listed last, and are deleted with the last other factor
	for _, f := range factors {
		r.params.Set("id", f.ID)
		if _, err := r.call(call); err != nil {
			return err
		}
	}
	return nil
}

// changeRealm explains the options that belong to features which Sauh does not have.
func changeRealm(call string) func(*pveRun) error {
	return func(r *pveRun) error {
		if r.params.Has("tfa") {
			return errors.New("--tfa: Sauh does not support requiring a second factor for a whole realm; " +
				"add one for each user with 'sauh user tfa add'")
		}
		_, err := r.call(call)
		return err
	}
}
