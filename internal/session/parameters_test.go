package session

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCheckURLRefusesPlainTextThatAsksForTLS(t *testing.T) {
	t.Parallel()
	const rest = "://shop:secret@host/?"
	for query, name := range map[string]string{
		"ssl=1":                               "ssl",
		"SSL=True":                            "ssl",
		"%73sl=1":                             "ssl",
		"heartbeat=5&ssl=t":                   "ssl",
		"locale=en;ssl=1":                     "ssl",
		"ssl=0&ssl=1":                         "ssl",
		"ssl":                                 "ssl",
		"use_ssl=true":                        "use_ssl",
		"useTLS=1":                            "usetls",
		"sslmode=require":                     "sslmode",
		"secure=true":                         "secure",
		"tls=on":                              "tls",
		"ssl_on=1":                            "ssl_on",
		"ssl_cert_reqs=none":                  "ssl_cert_reqs",
		"ssl_check_hostname=false":            "ssl_check_hostname",
		"ssl_ca_certs=ca.pem":                 "ssl_ca_certs",
		"ssl_options={'password':'secret%'}":  "ssl_options",
		"ssl_options=%7B'cafile':'ca.pem'%7D": "ssl_options",
		"cafile=ca.pem":                       "cafile",
		"capath=/certs":                       "capath",
		"cadata=secret":                       "cadata",
		"no_verify_ssl=1":                     "no_verify_ssl",
		"verify=verify_peer":                  "verify",
		"fail_if_no_peer_cert=true":           "fail_if_no_peer_cert",
		"cacertfile=ca.pem":                   "cacertfile",
		"CACertFile=ca.pem":                   "cacertfile",
		"certfile=shop.pem":                   "certfile",
		"keyfile=shop.key":                    "keyfile",
		"Server_Name_Indication=rabbit":       "server_name_indication",
	} {
		err := CheckURL("amqp"+rest+query, false)
		require.ErrorContains(t, err, "its parameter "+name+" asks for TLS: use amqps", query)
		assert.NotContains(t, err.Error(), "secret")
		assert.NoError(t, CheckURL("amqps"+rest+query, false), query)
	}
	for _, query := range []string{
		"", "ssl=0", "ssl=False", "ssl=f", "ssl=", "tls=off", "ssl_options=None", "verify=verify_none", "no_verify_ssl=0",
		"cacertfile=", "ssl_ca_certs=", "name=ssl", "ssl=0&cafile=ca.pem", "ssl_verify=1&ssl_on=0", "sslmode=disable", "ssl=disabled",
	} {
		assert.NoError(t, CheckURL("amqp"+rest+query, false), query)
	}
}

func TestCheckURLRefusesPlainTextWithANameThatSuggestsTLS(t *testing.T) {
	t.Parallel()
	const rest = "://shop:secret@host/?"
	for query, name := range map[string]string{
		"cacert=ca.pem":                "cacert",
		"CACert=ca.pem":                "cacert",
		"heartbeat=5;client_cert=a":    "client_cert",
		"ca=ca.pem":                    "ca",
		"%43A_bundle=ca.pem":           "ca_bundle",
		"sslProtocol=TLSv1.3":          "sslprotocol",
		"enableTLS=1":                  "enabletls",
		"transport.keyPassword=secret": "transport.keypassword",
		"key=shop.pem":                 "key",
		"key_file=shop.pem":            "key_file",
		"client_key=shop.pem":          "client_key",
		"privateKey=shop.pem":          "privatekey",
		"privkey=shop.pem":             "privkey",
		"pkey=shop.pem":                "pkey",
		"key_pwd=secret":               "key_pwd",
		"keyStore=shop.p12":            "keystore",
		"truststore=roots.p12":         "truststore",
		"trust-store-password=secret":  "trust-store-password",
		"enable_ssl=false&cacert=a":    "cacert",
		"cacert=ca.pem&verify=none":    "cacert",
	} {
		err := CheckURL("amqp"+rest+query, false)
		if assert.ErrorContains(t, err, "its parameter "+name+" suggests TLS: use amqps", query) {
			assert.NotContains(t, err.Error(), "secret")
		}
		assert.NoError(t, CheckURL("amqps"+rest+query, false), query)
	}
}

func TestCheckURLAcceptsPlainTextThatAsksForNoTLS(t *testing.T) {
	t.Parallel()
	for _, url := range []string{
		"amqp://host/?auth_mechanism=plain&heartbeat=5&connection_timeout=100&channel_max=10",
		"amqp://host/?locale=en_US&frame_max=8192&application=cart",
		"amqp://host/?enableTLS=FALSE&sslEnabled=0&cacert=none",
		"amqp://host/?routing_key=orders&routingKey=a&routing.key=b&binding-key=c&key_prefix=d&keyspace=e",
		"amqp://host/?cacert=",
		"amqp://host/?cacert=ca.pem&ssl=false",
		"amqp://cart:key@tls.example/certs?name=ssl",
	} {
		assert.NoError(t, CheckURL(url, false), url)
	}
}

// The rule can't tell this parameter from those for TLS. Nothing reads it, so it can go.
func TestCheckURLRefusesHarmlessNamesThatSuggestTLS(t *testing.T) {
	t.Parallel()
	assert.ErrorContains(t, CheckURL("amqp://host/?cache=true", false), "or remove the parameter")
}

// Without a plain equals sign, the value is part of the name.
func TestCheckURLNamesNoParameterThatMayIncludeItsValue(t *testing.T) {
	t.Parallel()
	for _, query := range []string{"key:secret", "key%3Dsecret", "ssl_password%3Dsecret", "password=a;secretcert", "password=a&secretcert"} {
		err := CheckURL("amqp://host/?"+query, false)
		if assert.ErrorContains(t, err, "one of its parameters", query) {
			assert.NotContains(t, err.Error(), "secret")
		}
	}
}

// The password could be a@b/?ssl_secret=c.
func TestCheckURLNamesNoParameterThatMayBePartOfThePassword(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"ssl_secret", "secretcert"} {
		err := CheckURL("amqp://shop:a@b/?"+name+"=c@host", false)
		require.ErrorContains(t, err, "use amqps")
		assert.NotContains(t, err.Error(), "secret")
	}
}

func TestCheckURLNamesAFaultyHeartbeat(t *testing.T) {
	t.Parallel()
	for _, value := range []string{"", "-1", "None", "1.5", "65536", "0&heartbeat=secret"} {
		err := CheckURL("amqp://shop:secret@host/?heartbeat="+value, false)
		require.ErrorContains(t, err, "parameter heartbeat", value)
		assert.NotContains(t, err.Error(), "secret")
	}
	assert.NoError(t, CheckURL("amqp://host/?Heartbeat=None", false), "amqp091-go ignores that spelling")
}

func TestCheckURLRefusesAnotherVHostInAParameter(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"amqp", "amqps"} {
		host := scheme + "://shop:secret@host"
		for end := range strings.FieldsSeq("?vhost=secret /?vhost=shop /shop?VHost=%2F /shop?vhost=Shop /shop?vhost=shop&vhost=test") {
			err := CheckURL(host+end, false)
			require.ErrorContains(t, err, "parameter vhost", end)
			assert.NotContains(t, err.Error(), "secret")
		}
		for end := range strings.FieldsSeq("?vhost=/ /?vhost=%2F /%2f?vhost=/ /shop?vhost=shop /shop?vhost= /a%20b?vhost=a+b /a+b?vhost=a+b") {
			assert.NoError(t, CheckURL(host+end, false), end)
		}
	}
}
