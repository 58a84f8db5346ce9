"""Operations of policies without an annotation, with the paths that both proxies must deny and must forward."""

from __future__ import annotations

from typing import Final

ADMIN: Final = "/admin/a /admin //admin/a /ADMIN/a /admin;x/a /admin%2fa /%2Fadmin/a /p/..%2fadmin/a /p/..;/admin/a"
ORDINARY: Final = f"/p/a /p/.a%20b=c.css /p/a;jsessionid=1 /p/a%2Fb /p//a /p/a..b /p/100% /p/{'%20a' * 2000}"
BY_PATH: Final = {
    "denied paths": ("DENY", {"paths": ["/admin/*"]}, ADMIN, f"{ORDINARY} / /administration /p/admin"),
    "exempt paths": ("DENY", {"notPaths": ["/p/*", "/health"]}, f"{ADMIN} /P/a //p/a /health;x", f"{ORDINARY} /health"),
    "exempt suffix": ("DENY", {"notPaths": ["*.css"]}, "/admin;.css /admin%3B.css", "/a.css /a%20b.css"),
    "both": (
        "DENY",
        {"paths": ["/admin/*"], "notPaths": ["/admin/p/*"]},
        f"{ADMIN} /admin/p/..%2fa",
        "/admin/p/a;x /p",
    ),
    "excluded paths": ("ALLOW", {"notPaths": ["/admin/*"]}, ADMIN, ORDINARY),
    "allowed prefix": ("ALLOW", {"paths": ["/p/*"]}, ADMIN, ORDINARY),
    "allowed template": ("ALLOW", {"paths": ["/p/{*}/a"]}, "/p/..;/a /p/..%2fadmin/a", "/p/b/a /p/b%2Fc/a"),
    "allowed with exceptions": ("ALLOW", {"paths": ["/p/*"], "notPaths": ["/p//*"]}, f"{ADMIN} /p//a", "/p/a"),
    "denied slashes": ("DENY", {"paths": ["//*", "*/", "/b"]}, "//a /a/ /B", "/a /a/b"),
    "excluded slashes": ("ALLOW", {"notPaths": ["/a//*"]}, "/a//b", "/a/b /a"),
}
