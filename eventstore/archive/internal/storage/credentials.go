package storage

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"github.com/google/shlex"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// credentialsProviderFor chooses one credentials provider. The library's provider chain would hide their errors, and fall back to
// anonymous access.
func credentialsProviderFor(profile map[string]string) (credentials.Provider, error) {
	set := func(name string) bool { return os.Getenv(name) != "" }
	switch {
	case set("AWS_ACCESS_KEY_ID") != set("AWS_SECRET_ACCESS_KEY"):
		return nil, errors.New("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	case set("AWS_ACCESS_KEY_ID"):
		return &credentials.EnvAWS{}, nil
	case profile["role_arn"] != "":
		return nil, errors.New("a profile with role_arn is not supported: use credential_process, or aws configure export-credentials")
	case cmp.Or(profile["aws_access_key_id"], profile["sso_role_name"]) != "":
		return &credentials.FileAWSCredentials{}, nil // it reads the keys for each request
	case profile["credential_process"] != "":
		return &processProvider{command: profile["credential_process"]}, nil
	case set("AWS_WEB_IDENTITY_TOKEN_FILE"):
		return iamRoleProvider{&credentials.IAM{Endpoint: os.Getenv("AWS_ENDPOINT_URL_STS")}}, nil
	case set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"), set("AWS_CONTAINER_CREDENTIALS_FULL_URI"):
		return iamRoleProvider{&credentials.IAM{}}, nil
	case strings.EqualFold(strings.TrimSpace(os.Getenv("AWS_EC2_METADATA_DISABLED")), "true"):
		return nil, errNoCredentials
	}
	return iamRoleProvider{&credentials.IAM{Endpoint: strings.TrimSuffix(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")}}, nil
}

var errNoCredentials = errors.New("found no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE")

// iamRoleProvider gets the temporary credentials of a pod, a container or an instance.
type iamRoleProvider struct{ *credentials.IAM }

func (r iamRoleProvider) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	value, err := r.IAM.RetrieveWithCredContext(cc)
	if err != nil {
		err = fmt.Errorf("%w (asking for those of a role: %w)", errNoCredentials, err)
	}
	return value, err
}

// processCredentialsTTL is how long the credentials of a credential_process are used if it gives them no expiration.
const processCredentialsTTL = time.Minute

// processProvider runs a profile's credential_process. The library's own provider needs arguments, and knows no quotes.
type processProvider struct {
	credentials.Expiry
	command string
}

func (p *processProvider) Retrieve() (credentials.Value, error) {
	return p.RetrieveWithCredContext(nil)
}

func (p *processProvider) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	line := p.command
	if runtime.GOOS == "windows" { // there, a backslash separates folders, and escapes nothing
		line = strings.ReplaceAll(line, `\`, `\\`)
	}
	words, err := shlex.Split(line)
	if _, notProgram := exec.LookPath(p.command); notProgram == nil { // the INI parser removes quotes around a whole value
		words = []string{p.command}
	} else if err != nil || len(words) == 0 {
		return credentials.Value{}, errors.New("credential_process is not a command line: check its quotes")
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	var complaint bytes.Buffer
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Stderr = &complaint
	cmd.WaitDelay = time.Second
	output, err := cmd.Output()
	if err != nil && !errors.Is(err, exec.ErrWaitDelay) { // an agent that it has started may keep its output open
		return credentials.Value{}, fmt.Errorf("run credential_process %s: %w: %.500s", words[0], err, bytes.TrimSpace(complaint.Bytes()))
	}
	value := credentials.Value{SignerType: credentials.SignatureV4}
	if json.Unmarshal(output, &value) != nil || value.AccessKeyID == "" || value.SecretAccessKey == "" { // the error could quote a secret
		return credentials.Value{}, fmt.Errorf("credential_process %s must print a JSON object with AccessKeyId and SecretAccessKey", words[0])
	}
	if value.Expiration.IsZero() {
		p.SetExpiration(time.Now().Add(processCredentialsTTL), 0)
	} else {
		p.SetExpiration(value.Expiration, credentials.DefaultExpiryWindow)
	}
	return value, nil
}
