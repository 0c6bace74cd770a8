package access

import "sauh.dev/sauh/internal/core/pveconf"

// Ignored lists the realms and options in domains.cfg that have no effect.
func (r Realms) Ignored() (out []pveconf.Loss) {
	for _, s := range r.file.Sections {
		known := "comment default tfa"
		switch s.Type {
		case "pam", "pve":
		case OpenID:
			known += " issuer-url client-id client-key username-claim autocreate groups-claim groups-autocreate " +
				"groups-overwrite query-userinfo scopes prompt acr-values"
		case LDAP, AD:
			known += " password " + directoryOptions
			if s.Type == AD {
				known += " domain"
			}
			x, _ := r.Realm(s.ID) // it is in the file
			if _, err := x.Directory(); err != nil {
				out = append(out, pveconf.Loss{
					What: s.Type + " " + s.ID, Why: "its users cannot log in: " + err.Error(),
				})
			}
		default:
			out = append(out, pveconf.Loss{
				What: s.Type + " " + s.ID,
				Why:  "its users cannot log in; Sauh supports the realm types pam, pve, ldap, ad and openid",
			})
			continue
		}
		out = append(out, s.UnknownKeys(known)...)
		if _, ok := s.Get("tfa"); ok && (s.Type == LDAP || s.Type == AD) {
			out = append(out, pveconf.Loss{
				What: s.Type + " " + s.ID + ": tfa",
				Why:  "its users cannot log in without a second factor in Sauh; add theirs, or delete the option",
			})
		} else if ok {
			out = append(out, pveconf.Loss{
				What: s.Type + " " + s.ID + ": tfa",
				Why:  "a realm cannot require a second factor; add one for each user",
			})
		}
	}
	return out
}
