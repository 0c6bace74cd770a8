// Package access serves the endpoints below /access: logins, users, API tokens, second factors, realms and roles.
package access
