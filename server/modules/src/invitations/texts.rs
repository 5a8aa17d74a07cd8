//! PURE. The English texts of the invitation pages, which are also the keys of the catalogues in `server/web/page/languages/`.
//!
//! A text is no HTML. `{name}` is a placeholder, which [`Language::fill`] replaces.
//! `server/web/test/language.test.js` compares the catalogues with this file.

use super::language::Language;

macro_rules! texts {
    ($($name:ident: $english:literal,)*) => {
        /// A text of a page.
        #[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
        pub(super) enum Text { $($name,)* }

        impl Text {
            /// The text in `language`, with its placeholders.
            pub(super) fn translation(self, language: Language) -> &'static str {
                language.translate(self.english())
            }

            /// The key of the text in the catalogues.
            pub(super) fn english(self) -> &'static str {
                match self { $(Text::$name => $english,)* }
            }
        }
    };
}

texts! {
    InvitedBy: "{name} invites you to chat",
    Invited: "You are invited to chat",
    AddContact: "Add {contact} to your contacts. You need an XMPP account, on any server.",
    AccountWaits: "The account {user} is waiting for you.",
    GetAccount: "Get your own account on {domain}.",
    FirstContact: "Your first contact is {contact}.",
    JoinsGroups: "Team: {names}",
    JoinsRooms: "Group chats: {names}",
    HaveAccount: "Already have an account here?",
    LogInAndAccept: "Log in and accept",
    AcceptInApp: "In your app, run the server command “Accept an Invitation”.",
    QrCode: "QR code of this page",
    ContinueOnPhone: "Continue on your phone",
    ScanCode: "Scan this code with its camera, or follow the steps below on this device.",
    WorksUntil: "This link works once, until {day} {month} {year}, {time} UTC.",
    SharedUntil: "This link works for a limited number of people, until {day} {month} {year}, {time} UTC.",
    Months: "January February March April May June July August September October November December",
    InstallApp: "Install a chat app",
    ForAndroid: "{app} for Android",
    ForApple: "{app} for iPhone, iPad and Mac",
    ForDesktop: "{app} for Windows and Linux",
    OtherDevices: "Apps for other devices",
    OtherApps: "Any other {link} works too.",
    XmppApp: "XMPP app",
    ComeBack: "Come back and accept",
    OpenInApp: "Open in the app",
    AddByHand: "If nothing happens, add the address above in your app.",
    SignUpHere: "Nothing happens? Sign up here",
    CreateYourAccount: "Create your account",
    AppComesNext: "The next page helps you to install an app.",
    BrowserComesNext: "You can then chat in your browser, or install an app.",
    SignUpForBrowser: "No app? Sign up here and chat in your browser",
    ChatInBrowser: "Chat in your browser",
    BrowserCannotDecrypt: "The browser chat cannot read encrypted messages or make calls. Most apps encrypt by default.",
    AppsMakeCalls: "For calls, use an XMPP app.",
    TurnOffEncryption: "This server does not allow end-to-end encryption. If your app uses OMEMO, turn it off.",
    IfAppAccepts: "If your app accepts invitations, you can also {link}.",
    OpenThisLink: "open this link in the app",
    UserName: "User name",
    AddressHint: "Your address is this name with @{domain}.",
    Password: "Password",
    PasswordHint: "At least {count} characters.",
    RepeatPassword: "Repeat the password",
    CreateAccount: "Create account",
    AwaitsApproval: "Your account awaits approval",
    LogInAfterApproval: "You can log in as soon as it has been approved.",
    TryAgain: "Please try again",
    NotCreated: "Your account on {domain} was not created.",
    BadName: "Choose a user name without spaces and without any of \" & ' / : < > @",
    NameTaken: "This user name is taken.",
    OtherName: "The invitation is for another user name.",
    PasswordsDiffer: "The two passwords differ.",
    PasswordTooShort: "Choose a password of at least {count} characters.",
    BadPassword: "This password is too long, or has a character that cannot be used.",
    AccountReady: "Your account is ready",
    WriteDown: "Write down your address and your password.",
    LogIn: "Log in",
    UseExistingAccount: "In the app, choose to use an existing account. Enter your password and this address:",
    ChoosePassword: "Choose a new password",
    DevicesLogOut: "All your devices will be logged out. Your account keeps its contacts and messages.",
    YourAddress: "Your address",
    SetPassword: "Set password",
    PasswordChanged: "Your password is changed",
    EnterNewPassword: "Enter the new password in the chat app on each of your devices.",
    Unknown: "This link is not valid",
    UnknownAdvice: "Check that the link is complete. If it is, ask the person who sent it for a new one.",
    Expired: "This link has expired",
    ExpiredAdvice: "Ask the person who sent it for a new one.",
    Used: "This link was already used",
    UsedAdvice: "If that was you, log in. If not, ask the person who sent it for a new one.",
    Unavailable: "The server cannot answer now",
    UnavailableAdvice: "Please open the link again in a few minutes.",
    BadRequest: "The server cannot read this request",
    BadRequestAdvice: "Please open the link again.",
    YourName: "Your name",
    StayLoggedIn: "Stay logged in on this device",
}
