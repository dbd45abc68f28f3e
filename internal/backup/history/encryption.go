package history

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"

	"github.com/kvonce/kvonce/internal/sys/typed"
)

// ParseRecipients parses age public keys. Its errors never quote a key, which might be a private
// one.
func ParseRecipients(keys []string) ([]age.Recipient, error) {
	var recipients []age.Recipient
	for i, key := range keys {
		if strings.Contains(strings.ToUpper(key), "AGE-SECRET-KEY-") {
			return nil, fmt.Errorf("recipient %d is a private key; keep it off the nodes, "+
				"and use the public key that 'age-keygen -y' prints", i+1)
		}
		parsed, err := age.ParseRecipients(strings.NewReader(strings.TrimSpace(key)))
		if err != nil {
			return nil, fmt.Errorf("recipient %d is not an age public key, which starts with age1; "+
				"create one with age-keygen", i+1)
		}
		recipients = append(recipients, parsed...)
	}
	if len(recipients) == 0 {
		return nil, nil
	}
	// This rejects a mix of post-quantum and classic keys now, instead of at the first upload.
	if _, err := age.Encrypt(io.Discard, recipients...); err != nil {
		return nil, err
	}
	return recipients, nil
}

func (h *History) encryptBytes(plain []byte) ([]byte, error) {
	out := bytes.NewBuffer(make([]byte, 0, len(plain)+len(plain)/1024+1024))
	w, err := age.Encrypt(out, h.recipients...)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(plain)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}

// Keys are the private keys that a reader tries on each encrypted object.
type Keys []age.Identity

// ReadKeys reads identity files, as age-keygen writes them.
func ReadKeys(files []string) (Keys, error) {
	var keys Keys
	for _, file := range files {
		if strings.Contains(strings.ToUpper(file), "AGE-SECRET-KEY-") {
			return nil, errors.New("expected the name of a file, not the private key itself")
		}
		text, err := typed.ReadTextFile(file)
		if err != nil {
			return nil, err
		}
		parsed, err := age.ParseIdentities(bytes.NewReader(text))
		if err != nil { // the error could quote a part of a key
			return nil, fmt.Errorf("%s is not an age identity file, which has a line that starts with AGE-SECRET-KEY-", file)
		}
		keys = append(keys, parsed...)
	}
	return keys, nil
}

// KeyError reports that none of the keys decrypts an object.
type KeyError struct {
	Name string
	Keys int // how many were tried
}

func (e *KeyError) Error() string {
	if e.Keys == 0 {
		return e.Name + " is encrypted; pass the file with its private key as --identity"
	}
	return e.Name + " is encrypted for another key; repeat --identity for every key that the cluster has used"
}

func (k Keys) decrypt(name string, r io.Reader) (io.Reader, error) {
	if len(k) == 0 {
		return nil, &KeyError{name, 0}
	}
	plain, err := age.Decrypt(r, k...)
	if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
		return nil, &KeyError{name, len(k)}
	} else if err != nil {
		return nil, corrupt(name, "its encryption header is invalid") // age's error would quote the object
	}
	return plain, nil
}
