"""Writes jwts.json: two key sets and tokens that PyJWT signs for the issuer whose URL is the argument."""

import json
import sys
import time
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.algorithms import get_default_algorithms

NOW = int(time.time())
KEYS = {
    "rsa": ("RS256", rsa.generate_private_key(65537, 2048)),
    "p256": ("ES256", ec.generate_private_key(ec.SECP256R1())),
    "p384": ("ES384", ec.generate_private_key(ec.SECP384R1())),
    "ed": ("EdDSA", ed25519.Ed25519PrivateKey.generate()),
    "next": ("ES256", ec.generate_private_key(ec.SECP256R1())),
}


def public(name, **members):
    algorithm, key = KEYS[name]
    return get_default_algorithms()[algorithm].to_jwk(key.public_key(), as_dict=True) | {"kid": name} | members


def token(name="rsa", algorithm=None, kid=None, key=None, **changes):
    claims = {"iss": sys.argv[1], "aud": "phalanx", "sub": "ada", "exp": NOW + 3600, "roles": ["customer", "other"]}
    claims = {claim: value for claim, value in (claims | changes).items() if value is not None}
    algorithm = algorithm or KEYS[name][0]
    signer = None if algorithm == "none" else jwt.Key.load(key or KEYS[name][1], algorithm)
    return jwt.encode(claims, signer, algorithm, headers={"kid": kid or name})


SECRET = {"kty": "oct", "kid": "shared", "k": "c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0"}
PINNED = public("rsa", kid="pinned", alg="RS256")
FOR_ENCRYPTION = public("rsa", kid="enc", use="enc")
ODD = {"kty": "EC", "crv": "secp256k1", "kid": 7}
result = {
    "keys": {"keys": [ODD, SECRET, PINNED, FOR_ENCRYPTION] + [public(name) for name in ["rsa", "p256", "p384", "ed"]]},
    "rotated_keys": {"keys": [public("p256"), public("next")]},
    "accepted": {name: token(algorithm=name) for name in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"]}
    | {KEYS[name][0]: token(name) for name in ["p256", "p384", "ed"]}
    | {
        "several audiences": token(aud=["mail", "phalanx"]),
        "roles as a scope": token(roles="openid customer"),
        "a clock that is slightly ahead": token(nbf=NOW + 20),
    },
    "refused": {
        "expired": [token(exp=NOW - 5), "expired"],
        "expired long ago": [token(exp=NOW - 5000), "expired"],
        "not valid yet": [token(nbf=NOW + 3000), "not valid yet"],
        "foreign audience": [token(aud="mail"), "audience"],
        "foreign issuer": [token(iss="https://id.invalid"), "issuer"],
        "no expiry": [token(exp=None), "lacks the claim `exp`"],
        "no audience": [token(aud=None), "lacks the claim `aud`"],
        "no subject": [token(sub=None), "lacks the claim `sub`"],
        "a line break in the subject": [token(sub="a\nb"), "claim `sub` must be"],
        "unsigned": [token(algorithm="none"), "algorithm"],
        "a published secret": [token(algorithm="HS256", kid="shared", key="secret" * 6), "algorithm"],
        "HMAC with the public key": [token(algorithm="HS256", key=public("rsa")["n"]), "algorithm"],
        "not the key's algorithm": [token(algorithm="PS256", kid="pinned"), "algorithm"],
        "not the key's type": [token("p256", kid="rsa"), "algorithm"],
        "an encryption key": [token(kid="enc"), "not for signatures"],
        "another key's signature": [token("next", kid="p256"), "signature"],
    },
    "next": token("next"),
    "unseen": token("p256", sub="bob"),
    "nested": token(roles=None, realm_access={"roles": ["teller"]}),
}
Path("jwts.json").write_text(json.dumps(result))
